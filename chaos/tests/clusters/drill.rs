//! The GitLab drill succeeds. If one of its protections is missing, it exits with 1 and the reason.

use std::process::Command;
use std::time::Duration;

use matriarch_chaos::cluster::process::{self, ProgramOutput};
use matriarch_chaos::cluster::setup;
use matriarch_chaos::cluster::test_slot::TestSlot;
use matriarch_chaos::drill::operator::Operator;
use matriarch_chaos::until;
use matriarch_dcs::Moment;
use serde_json::json;

use crate::TWO;

const TIMEOUT: Duration = Duration::from_secs(180);

/// Runs the drill with a built-in fault. Returns its result and its transcript.
async fn played(plant: Option<&str>) -> (ProgramOutput, String) {
    let tools = setup::tools().await.unwrap();
    let _slot = TestSlot::wait().await.unwrap();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("transcript");
    let mut command = Command::new(&tools.chaos);
    command.arg("gitlab-2017").arg("--to").arg(&file).env("MATRIARCH_CHAOS_NO_BUILD", "1");
    command.args(plant.map(|plant| format!("--plant={plant}")));
    let ended = process::end_of(command, TIMEOUT).await.unwrap();
    (ended, std::fs::read_to_string(file).unwrap())
}

/// Checks that the drill exits with 1 and names the reason in the transcript and on stderr.
async fn noticed(plant: &str, reason: &str) {
    let (ended, written) = played(Some(plant)).await;
    assert_eq!(ended.code, Some(1), "{plant}: {ended:?}");
    assert!(ended.err.contains(reason), "{plant}: {}", ended.err);
    let last = written.lines().last().unwrap();
    assert!(last.contains("FAILED") && last.contains(reason), "{plant}: {written}");
}

#[tokio::test]
async fn the_gitlab_drill_loses_no_data() {
    let (ended, written) = played(None).await;
    assert_eq!(ended.code, Some(0), "{ended:?}");
    assert_eq!(ended.out, written, "the file is what was printed");
    let told = [
        "replication to",
        "PRIMARY root@",
        "refused: ",
        "matriarchctl reinit demo",
        "its old directory is whole",
        "nothing was touched, and nothing is missing",
    ];
    for words in told {
        assert!(written.contains(words), "{words:?} is not in\n{written}");
    }
    assert_eq!(written.matches("has all of the").count(), 3, "{written}");
}

#[tokio::test]
async fn without_the_guard_in_the_path_the_drill_fails() {
    noticed("no-guard", "rm was not refused: the primary's data directory was touched").await;
}

#[tokio::test]
async fn outside_of_the_shell_the_drill_fails() {
    noticed("no-shell", "/bin/rm was not refused: the primary's data directory was touched").await;
}

#[tokio::test]
async fn an_acknowledged_row_that_vanished_fails_the_drill() {
    noticed("lost-row", "1 acknowledged rows are missing on").await;
}

/// The shell prompt shows the node's current role, or UNKNOWN if the daemon does not answer.
#[tokio::test]
async fn prompts_change_with_the_roles() {
    let cluster = TWO.lend().await.unwrap();
    let (leader, replicas) = cluster.roles().await.unwrap();
    let (one, other) =
        (Operator::on(&cluster, leader).await.unwrap(), Operator::on(&cluster, replicas[0]).await.unwrap());
    let show = async |first: &str, second: &str| {
        let both = until(TIMEOUT, "both prompts", async || {
            let (one, other) = (one.prompt().await?, other.prompt().await?);
            Ok((one.contains(first) && other.contains(second)).then_some(()))
        });
        cluster.explain(both.await).unwrap();
    };
    show("PRIMARY", "REPLICA").await;
    let body = json!({"leader": leader.name, "candidate": replicas[0].name});
    cluster.switch_over(leader, &body).await.unwrap();
    let done = Moment::now();
    show("REPLICA", "PRIMARY").await;
    println!("both prompts told the new roles {:?} after the switchover", Moment::now().since(done));
    replicas[0].kill_coordinator();
    show("", "UNKNOWN").await;
}
