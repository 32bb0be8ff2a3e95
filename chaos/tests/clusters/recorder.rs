//! The recorder saves each decision of a node. The test reads it from running and dead nodes,
//! replays it, and checks that incomplete lines or a full disk do not disturb the node.

use std::path::PathBuf;
use std::time::Duration;

use matriarch_chaos::cluster::process::{self, ProgramOutput};
use matriarch_chaos::{Cluster, ClusterNode, Spec, until};
use matriarch_core::Reason;
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);

fn decisions(node: &ClusterNode) -> PathBuf {
    node.dir.join("data.decisions")
}

fn newest(node: &ClusterNode) -> PathBuf {
    decisions(node).join("decisions.jsonl")
}

async fn replay(cluster: &Cluster, files: &[PathBuf]) -> ProgramOutput {
    let mut command = std::process::Command::new(&cluster.tools.chaos);
    command.arg("replay").args(files);
    process::end_of(command, TIMEOUT).await.unwrap()
}

/// The decisions that `matriarchctl why` shows with these arguments.
async fn told(cluster: &Cluster, args: &[&str]) -> Vec<Value> {
    let done = cluster.matriarchctl(&[&["why", "-f", "json"], args].concat()).await.unwrap();
    assert_eq!(done.code, Some(0), "{done:?}");
    serde_json::from_str(&done.out).unwrap()
}

fn says(told: &[Value], member: &str, because: &str) -> bool {
    told.iter().any(|row| row["Member"] == member && row["Because"].as_str().unwrap().contains(because))
}

#[tokio::test]
async fn the_decisions_outlast_a_failover_and_a_bad_disk() {
    let cluster = Cluster::healthy(Spec::like_patroni(3).own("it reads the decisions since the first start"))
        .await
        .unwrap();
    a_failover_is_recorded_told_and_decided_the_same_again(&cluster).await;
    nothing_that_the_disk_does_disturbs_a_node(&cluster).await;
}

async fn a_failover_is_recorded_told_and_decided_the_same_again(cluster: &Cluster) {
    let (leader, _) = cluster.roles().await.unwrap();
    leader.kill();
    let next = cluster.wait_leader(&[&leader.name], TIMEOUT).await.unwrap();

    // Running nodes are asked over REST. For dead nodes the files are read.
    let promoted = until(TIMEOUT, "the promotion in what is told", async || {
        let told = told(cluster, &["--last", "50"]).await;
        Ok(says(&told, &next.name, "no action. I am the leader with the lock").then_some(told))
    });
    let rows = cluster.explain(promoted.await).unwrap();
    let steps: Vec<&str> = rows.iter().filter_map(|row| row["Steps"].as_str()).collect();
    assert!(steps.iter().any(|steps| steps.contains("acquire lease")), "{rows:?}");
    assert!(steps.iter().any(|steps| steps.contains("begin promote")), "{rows:?}");
    let times: Vec<&str> = rows.iter().filter_map(|row| row["Time"].as_str()).collect();
    assert!(times.is_sorted(), "{times:?}");
    assert!(rows.iter().all(|row| row["Member"] != leader.name.as_str()), "{rows:?}");
    assert!(says(&told(cluster, &["--since", "10min", "-m", &next.name]).await, &next.name, "lease"));
    assert_eq!(told(cluster, &["--since", "2199-01-01T00:00Z"]).await, Vec::<Value>::new());
    let dead = decisions(leader).display().to_string();
    let dead = told(cluster, &["--file", &dead]).await;
    assert!(says(&dead, &leader.name, "no action. I am the leader with the lock"), "{dead:?}");

    leader.start().unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();
    // After a restart the node still knows its earlier decisions.
    let remembered = told(cluster, &["--last", "200", "-m", &leader.name]).await;
    assert!(says(&remembered, &leader.name, "no action. I am the leader with the lock"), "{remembered:?}");

    let all: Vec<PathBuf> = cluster.nodes.iter().map(decisions).collect();
    let replayed = replay(cluster, &all).await;
    assert_eq!(replayed.code, Some(0), "{replayed:?}");
    assert!(replayed.out.contains("decisions replayed, 0 differences"), "{replayed:?}");
    for node in &cluster.nodes {
        let text = std::fs::read_to_string(newest(node)).unwrap();
        assert!(
            text.lines().count() > 5 && !text.contains(matriarch_chaos::cluster::spec::SUPERUSER_PASSWORD)
        );
    }

    // A recorded decision that differs from the current one is shown.
    let text = std::fs::read_to_string(newest(next)).unwrap();
    let planted = cluster.dir().join("planted.jsonl");
    let changed = text.replacen(r#""because":"Leading""#, r#""because":"Paused""#, 1);
    assert_ne!(changed, text);
    std::fs::write(&planted, changed).unwrap();
    let replayed = replay(cluster, std::slice::from_ref(&planted)).await;
    assert_eq!(replayed.code, Some(1), "{replayed:?}");
    assert!(replayed.out.contains(&format!("reason then  {}", Reason::Paused)), "{replayed:?}");
    assert!(replayed.out.contains(&format!("now   {}", Reason::Leading)), "{replayed:?}");
    assert!(replayed.out.contains(" 1 differences"), "{replayed:?}");

    // A file that cannot be read gives an error of one line.
    for (text, wrong) in [
        (text.replacen(r#"{"matriarch_decisions":3,"#, r#"{"matriarch_decisions":9,"#, 1), "is in format 9"),
        (
            text.replacen(r#""reachable":"#, r#""reached":"#, 1),
            "as matriarch 0.1.0 saw it, which this program",
        ),
        ("name: n1\n".to_owned(), "holds no recorded decisions"),
    ] {
        std::fs::write(&planted, text).unwrap();
        let replayed = replay(cluster, std::slice::from_ref(&planted)).await;
        assert_eq!(replayed.code, Some(2), "{replayed:?}");
        assert!(replayed.err.contains(wrong) && replayed.err.lines().count() == 1, "{replayed:?}");
    }
}

async fn nothing_that_the_disk_does_disturbs_a_node(cluster: &Cluster) {
    let leader = cluster.wait_healthy(TIMEOUT).await.unwrap();
    let [torn, full] = cluster.others(leader)[..] else { panic!("two replicas") };
    // This daemon is killed while it writes a line.
    torn.kill();
    let text = std::fs::read_to_string(newest(torn)).unwrap();
    let line = text.lines().last().unwrap();
    let begun = text.clone() + &line[..line.len() / 2];
    std::fs::write(newest(torn), &begun).unwrap();
    // This one starts without earlier decisions, on a disk without free space.
    full.kill();
    std::fs::remove_file(newest(full)).unwrap();
    std::os::unix::fs::symlink("/dev/full", newest(full)).unwrap();
    [torn, full].into_iter().try_for_each(ClusterNode::start).unwrap();
    cluster.wait_healthy(TIMEOUT).await.unwrap();

    let complained = until(TIMEOUT, "the complaint", async || {
        Ok(full.log().contains("decisions cannot be recorded").then_some(()))
    });
    cluster.explain(complained.await).unwrap();
    assert!(full.log().contains("No space left on device"), "{}", full.log());
    // Decisions that are not on the disk are still in memory.
    assert!(!told(cluster, &["--last", "20", "-m", &full.name]).await.is_empty());

    let grown = until(TIMEOUT, "decisions behind the torn one", async || {
        let text = std::fs::read_to_string(newest(torn))?;
        Ok(text.strip_prefix(&begun).is_some_and(|more| more.lines().count() > 2).then_some(()))
    });
    cluster.explain(grown.await).unwrap();
    let replayed = replay(cluster, &[decisions(torn)]).await;
    assert_eq!(replayed.code, Some(0), "{replayed:?}");
    assert!(replayed.out.contains("0 differences; 1 lines were torn and left out"), "{replayed:?}");

    // An idle leader and an idle replica record nothing for several periodic checks.
    let lines = || [leader, torn].map(|idle| std::fs::read_to_string(newest(idle)).unwrap().lines().count());
    let (mut before, mut since) = (lines(), matriarch_dcs::Moment::now());
    let rest = Duration::from_secs(12);
    let rested = until(TIMEOUT * 5, "twelve seconds without a line", async || {
        if lines() != before {
            (before, since) = (lines(), matriarch_dcs::Moment::now());
        }
        Ok((matriarch_dcs::Moment::now().since(since) > rest).then_some(()))
    });
    cluster.explain(rested.await).unwrap();
    assert_eq!(full.log().matches("decisions cannot be recorded").count(), 1, "{}", full.log());
}
