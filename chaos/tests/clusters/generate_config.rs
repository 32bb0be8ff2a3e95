//! Configuration files that matriarch generates and validates, compared with the original Patroni.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::net::ETCD;
use matriarch_chaos::cluster::process::{ProgramOutput, end_of};
use matriarch_chaos::cluster::spec::SUPERUSER_PASSWORD;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Cluster, ClusterNode, Spec};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs a program with only these environment variables and PATH.
async fn run(program: &Path, arguments: &[&str], variables: &[(&str, &str)]) -> ProgramOutput {
    let mut command = Command::new(program);
    command.args(arguments).env_clear().env("PATH", std::env::var_os("PATH").unwrap());
    command.envs(variables.iter().copied());
    end_of(command, TIMEOUT).await.unwrap()
}

/// Validates a file with both programs. Returns their exit statuses and messages.
async fn judged(cluster: &Cluster, file: &Path) -> [(Option<i32>, String); 2] {
    let file = file.to_str().unwrap();
    let mut said = Vec::new();
    for program in
        [cluster.binary("matriarch"), matriarch_chaos::cluster::setup::patroni().await.unwrap().to_owned()]
    {
        let ended = run(&program, &["--validate-config", "-i", file], &[]).await;
        said.push((ended.code, ended.err));
    }
    said.try_into().unwrap()
}

fn yaml(text: &str) -> Value {
    serde_saphyr::from_str(text).unwrap()
}

/// Patroni wants to reach the etcd of a file, and accepts no shorter times than these. Only the last step starts the
/// node.
#[tokio::test]
async fn both_programs_read_files_alike() {
    let times = json!({"ttl": 20, "loop_wait": 1, "retry_timeout": 3});
    let cluster =
        Cluster::in_slot(Spec::like_patroni(1).dcs(&times).own("it tests a first start")).await.unwrap();
    a_sample_is_valid_for_patroni_and_matriarch(&cluster).await;
    patroni_and_matriarch_refuse_the_same_files(&cluster).await;
    the_loaded_configuration_is_printed(&cluster).await;
    a_running_server_becomes_a_configuration(&cluster).await;
}

/// `--generate-sample-config` uses the environment variables (P154). It writes passwords only to a
/// private file. Both programs accept the result. A file with placeholders is not valid yet.
async fn a_sample_is_valid_for_patroni_and_matriarch(cluster: &Cluster) {
    let matriarch = cluster.binary("matriarch");
    let etcd = format!("{}:{ETCD}", cluster.net().front(1));
    let variables = [
        ("PATRONI_ETCD3_HOSTS", etcd.as_str()),
        ("PATRONI_SCOPE", "demo"),
        ("PATRONI_SUPERUSER_PASSWORD", "hidden-word"),
        ("PATRONI_REPLICATION_PASSWORD", "hidden-word"),
    ];
    let printed = run(&matriarch, &["--generate-sample-config"], &variables).await;
    assert_eq!(printed.code, Some(0), "{}", printed.err);
    assert!(printed.out.contains(&etcd) && !printed.out.contains("hidden-word"), "{}", printed.out);

    let file = cluster.dir().join("sample.yml");
    let arguments = ["--generate-sample-config", file.to_str().unwrap()];
    let written = run(&matriarch, &arguments, &variables).await;
    assert_eq!((written.code, written.out.as_str()), (Some(0), ""), "{}", written.err);
    assert!(!written.err.contains("hidden-word"), "{}", written.err);
    let text = std::fs::read_to_string(&file).unwrap();
    assert_eq!(yaml(&text)["postgresql"]["authentication"]["superuser"]["password"], "hidden-word");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(judged(cluster, &file).await, [(Some(0), String::new()), (Some(0), String::new())], "{text}");

    let bare = cluster.dir().join("bare.yml");
    run(&matriarch, &["--generate-sample-config", bare.to_str().unwrap()], &variables[..1]).await;
    let [(status, said), _] = judged(cluster, &bare).await;
    assert_eq!((status, said.lines().count()), (Some(1), 1), "passwords are made: {said}");
    assert!(said.lines().all(|line| line.contains("is still the placeholder #FIXME")), "{said}");

    let again = run(&matriarch, &arguments, &variables).await;
    assert_eq!(again.code, Some(1), "a file that is there is not overwritten");
    assert_eq!(std::fs::read_to_string(&file).unwrap(), text);
}

/// `--generate-config --members` writes files that need no edits: three nodes start from them, on the
/// embedded store. The password files are private, and all nodes share them.
#[tokio::test]
async fn a_new_cluster_starts_from_its_generated_files() {
    let cluster = Cluster::in_slot(Spec::generated(3).own("it tests a first start")).await.unwrap();
    let user = RunAs::choose().unwrap();
    user.own(cluster.dir()).unwrap();
    let members: Vec<String> =
        cluster.nodes.iter().map(|node| format!("{}={}", node.name, node.postgres.ip())).collect();
    let members = members.join(",");
    let file = |node: &ClusterNode| cluster.dir().join(format!("{}.yml", node.name));
    let superuser = cluster.dir().join("passwords/superuser");
    let generate = async |node: &ClusterNode, more: &[&str]| {
        let mut command = Command::new(cluster.binary("matriarch"));
        command.args(["--generate-config", "--members", &members]).args(more).arg(file(node));
        user.apply(&mut command);
        end_of(command, TIMEOUT).await.unwrap()
    };
    let unclear = generate(&cluster.nodes[0], &[]).await;
    assert!(
        unclear.code == Some(1) && unclear.err.contains("add --name with one of n1, n2, n3"),
        "{}",
        unclear.err
    );
    for node in &cluster.nodes {
        let written = generate(node, &["--scope", "demo", "--name", &node.name]).await;
        assert_eq!((written.code, written.out.as_str()), (Some(0), ""), "{}", written.err);
        assert!(written.err.contains("next: matriarch doctor"), "{}", written.err);
        let private = |path: &Path| std::fs::metadata(path).unwrap().permissions().mode() & 0o077 == 0;
        assert!(private(&file(node)) && private(&superuser) && private(superuser.parent().unwrap()));
        // The functions of the test log in with this password. The next nodes keep it.
        std::fs::write(&superuser, SUPERUSER_PASSWORD).unwrap();
    }
    for node in &cluster.nodes {
        node.start_with(&[file(node).display().to_string()], &[]).unwrap();
    }
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let sql = "select current_setting('data_checksums'), current_setting('password_encryption'), \
               pg_encoding_to_char(encoding) from pg_database where datname = 'postgres'";
    assert_eq!(leader.sql(sql).await.unwrap().concat(), ["on", "scram-sha-256", "UTF8"]);
    let quorum = "select count(*) from pg_stat_replication where sync_state = 'quorum'";
    cluster.wait_answer(leader, quorum, "2", TIMEOUT).await.unwrap();

    let mut command = Command::new(cluster.binary("matriarch"));
    command.arg("doctor").arg(file(leader));
    user.apply(&mut command);
    let said = end_of(command, TIMEOUT).await.unwrap();
    let others: Vec<&str> = cluster.others(leader).iter().map(|node| node.name.as_str()).collect();
    let answer = format!("other members that answer: {}", others.join(", "));
    assert!(said.code == Some(0) && said.out.contains(&answer), "{}{}", said.out, said.err);
}

/// `--generate-config` reads the settings of a running server, given by `--dsn` or the variables of
/// libpq. Both programs accept the result (P154).
async fn a_running_server_becomes_a_configuration(cluster: &Cluster) {
    let matriarch = cluster.binary("matriarch");
    let node = &cluster.nodes[0];
    let own = json!({"postgresql": {"parameters": {"work_mem": "7MB", "archive_mode": "on", "archive_command": "true", "log_line_prefix": "%m # "}}});
    node.edit(&own).unwrap();
    node.start().unwrap();
    cluster.explain(cluster.wait_healthy(TIMEOUT).await).unwrap();
    let etcd = format!("{}:{ETCD}", cluster.net().front(1));
    let (host, port) = (node.postgres.ip().to_string(), node.postgres.port().to_string());
    let file = cluster.dir().join("found.yml");
    let dsn = format!("host={host} port={port} user=postgres");
    let arguments = ["--generate-config", "--dsn", &dsn, file.to_str().unwrap()];
    let variables = [
        ("PGPASSWORD", SUPERUSER_PASSWORD),
        ("PATRONI_ETCD3_HOSTS", &etcd),
        ("PATRONI_REPLICATION_PASSWORD", matriarch_chaos::cluster::spec::REPLICATION_PASSWORD),
    ];
    let written = run(&matriarch, &arguments, &variables).await;
    assert_eq!(written.code, Some(0), "{}", written.err);
    assert!(!written.err.contains("left out"), "{}", written.err);
    let text = std::fs::read_to_string(&file).unwrap();
    let found = yaml(&text);
    assert_eq!(found["scope"], "demo");
    let server = &found["postgresql"];
    assert_eq!(server["data_dir"], json!(node.data()));
    assert_eq!(server["listen"], json!(node.postgres.to_string()));
    assert_eq!(server["bin_dir"], json!(cluster.tools.postgres));
    assert_eq!(server["pg_hba"][0], "local all all trust");
    assert_eq!(server["parameters"]["archive_command"], "true");
    let login = json!({"username": "postgres", "password": SUPERUSER_PASSWORD});
    assert_eq!(server["authentication"]["superuser"], login);
    let shared = &found["bootstrap"]["dcs"]["postgresql"]["parameters"];
    assert_eq!((&shared["work_mem"], &shared["log_line_prefix"]), (&json!("7MB"), &json!("%m # ")), "{text}");
    assert_eq!(shared["max_connections"], 50);
    assert_eq!(found["bootstrap"]["dcs"]["synchronous_mode"], "quorum");
    assert_eq!(found["bootstrap"]["initdb"], json!(["data-checksums"]));
    assert_eq!(judged(cluster, &file).await, [(Some(0), String::new()), (Some(0), String::new())], "{text}");

    let by_variables = [("PGHOST", host.as_str()), ("PGPORT", &port), ("PGUSER", "postgres"), variables[0]];
    let printed = run(&matriarch, &["--generate-config"], &by_variables).await;
    assert_eq!(printed.code, Some(0), "{}", printed.err);
    assert!(!printed.out.contains(SUPERUSER_PASSWORD), "{}", printed.out);
    assert_eq!(yaml(&printed.out)["postgresql"]["data_dir"], json!(node.data()));
    let replicator =
        [("PGUSER", "replicator"), ("PGPASSWORD", matriarch_chaos::cluster::spec::REPLICATION_PASSWORD)];
    let refused = run(&matriarch, &["--generate-config"], &[&by_variables[..2], &replicator].concat()).await;
    assert_eq!(refused.code, Some(1));
    assert!(refused.err.contains("superuser"), "{}", refused.err);
}

/// `--validate-config`: both programs refuse the same files, with the same exit status and the same
/// keys on stderr (P152).
async fn patroni_and_matriarch_refuse_the_same_files(cluster: &Cluster) {
    let whole: Value = yaml(&std::fs::read_to_string(cluster.nodes[0].file()).unwrap());
    for (key, wrong) in [
        ("bootstrap.dcs.ttl", json!("soon")),
        ("postgresql.listen", Value::Null),
        ("restapi.listen", json!("nowhere")),
        ("postgresql.data_dir", Value::Null),
        ("log.level", json!("LOUD")),
    ] {
        let patch = key.rsplit('.').fold(wrong, |below, part| json!({ part: below }));
        let mut tree = whole.clone();
        matriarch_chaos::cluster::spec::merge(&mut tree, &patch);
        let file = cluster.dir().join("wrong.yml");
        std::fs::write(&file, serde_saphyr::to_string(&tree).unwrap()).unwrap();
        for (status, said) in judged(cluster, &file).await {
            assert_eq!(status, Some(1), "{key}: {said}");
            assert!(said.contains(key), "{key}: {said}");
        }
    }
}

/// `--validate-config -p` prints the merged configuration of file and environment, like Patroni.
/// Passwords are hidden (P153).
async fn the_loaded_configuration_is_printed(cluster: &Cluster) {
    let matriarch = cluster.binary("matriarch");
    let file = cluster.nodes[0].file();
    let arguments = ["--validate-config", "-i", "-p", file.to_str().unwrap()];
    let variables = [("PATRONI_SCOPE", "other"), ("PATRONI_LOG_LEVEL", "DEBUG")];
    let ours = run(&matriarch, &arguments, &variables).await;
    let theirs = run(matriarch_chaos::cluster::setup::patroni().await.unwrap(), &arguments, &variables).await;
    assert!(!ours.out.contains(SUPERUSER_PASSWORD), "{}", ours.out);
    let [mut ours, mut theirs] = [yaml(&ours.out), yaml(&theirs.out)];
    assert_eq!((&ours["scope"], &ours["log"]["level"]), (&json!("other"), &json!("DEBUG")));
    for tree in [&mut ours, &mut theirs] {
        for role in ["superuser", "replication", "rewind"] {
            tree["postgresql"]["authentication"][role]["password"] = Value::Null;
        }
        tree["restapi"]["authentication"]["password"] = Value::Null;
    }
    assert_eq!(ours, theirs);
}
