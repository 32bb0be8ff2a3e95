//! Tests the OpenAPI document with a real cluster: all answers have its schemas, and a client that
//! is generated from it works.

use std::path::Path;
use std::time::Duration;

use matriarch_chaos::cluster::process::end_of;
use matriarch_chaos::cluster::setup::python_with;
use matriarch_chaos::{Cluster, Spec, until};
use serde_json::{Value, json};

use crate::approvals::{ALICE, call, users};

const TIMEOUT: Duration = Duration::from_secs(120);

/// Prints what is wrong with the answers. A field that the document does not have is wrong too.
const JUDGE: &str = "import json, sys, jsonschema
document, answers = json.load(open(sys.argv[1]))
parts = document['components']
for schema in parts['schemas'].values():
    if 'properties' in schema:
        schema['additionalProperties'] = False
for place, schema, answer in answers:
    for error in jsonschema.Draft202012Validator({**schema, 'components': parts}).iter_errors(answer):
        print(place, error.json_path, error.message)
";

async fn python(program: &Path, arguments: &[&str]) -> String {
    let mut command = std::process::Command::new(program);
    command.args(arguments);
    let ended = end_of(command, TIMEOUT).await.unwrap();
    assert_eq!(ended.code, Some(0), "{}{}", ended.out, ended.err);
    ended.out
}

/// The schema of an answer, if it is JSON.
fn schema<'a>(document: &'a Value, path: &str, method: &str, code: u16) -> Option<&'a Value> {
    let answer = &document["paths"][path][method]["responses"][code.to_string()];
    Some(answer["content"].get("application/json")?.get("schema").unwrap())
}

#[tokio::test]
async fn a_client_is_generated_and_all_answers_have_their_schema() {
    let cluster = Cluster::healthy(
        Spec::generated(3).local(&users()).own("its members have users, and it calls every command"),
    )
    .await
    .unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let replica = replicas[0];
    let document = leader.get("/openapi.json").await.unwrap().json();

    // So that the quarantine and the approvals are not empty.
    replica.reinitialize(&json!({})).await.unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    let entry = until(TIMEOUT, "an entry of the quarantine", async || {
        let listed: Value =
            serde_json::from_str(&call(replica, ALICE, "GET", "/quarantine", &json!({})).await.1)?;
        Ok(listed["entries"][0]["entry"].as_str().map(str::to_owned))
    });
    let entry = entry.await.unwrap();
    let ask = json!({"act": "unprotect", "reason": "a test"});
    let (code, asked) = call(replica, ALICE, "POST", "/approvals", &ask).await;
    let asked: Value = serde_json::from_str(&asked).unwrap();
    let mut answers = vec![json!(["ask", schema(&document, "/approvals", "post", code).unwrap(), asked])];
    for path in document["paths"].as_object().unwrap().keys() {
        let url = path.replace("{entry}", &entry);
        let url = if path == "/why" { "/why?last=9".to_owned() } else { url };
        for node in [leader, replica] {
            if path.contains('{') && node.name == leader.name {
                continue;
            }
            let (code, text) = call(node, ALICE, "GET", &url, &json!({})).await;
            if let Some(schema) = schema(&document, path, "get", code) {
                let body: Value = serde_json::from_str(&text).unwrap_or_else(|_| panic!("{path}: {text}"));
                answers.push(json!([format!("{} {path}", node.name), schema, body]));
            }
        }
    }
    assert!(answers.len() > 40, "{answers:?}");
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("answers.json");
    std::fs::write(&file, json!([document, answers]).to_string()).unwrap();
    let judge = python_with("jsonschema", "4.26.0").await.unwrap();
    assert_eq!(python(&judge, &["-c", JUDGE, file.to_str().unwrap()]).await, "");

    let generator = python_with("openapi-python-client", "0.29.1").await.unwrap();
    std::fs::write(&file, document.to_string()).unwrap();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clusters/openapi_client.py");
    let url = format!("http://{}", leader.rest);
    let place = directory.path().to_str().unwrap();
    let said =
        python(&generator, &[script, place, &url, &leader.name, &replica.name, ALICE.0, ALICE.1]).await;
    assert!(said.contains("Successfully switched over"), "{said}");
    cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();
}
