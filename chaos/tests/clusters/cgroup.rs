//! If the service manager delegates its cgroup to the daemon, each Postgres gets its own cgroup.
//! The fencer then kills the whole group.

use std::fs;
use std::os::unix::fs::{MetadataExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use matriarch_chaos::workload::verified::one_writer;
use matriarch_chaos::{Workload, until};
use matriarch_dcs::Moment;
use rustix::process::Signal;
use serde_json::json;

use crate::fencer::lend_pair;
use crate::requirements::require;

const LONG: Duration = Duration::from_secs(90);

/// A cgroup that belongs to the daemon's user, as with `Delegate=yes` in systemd.
struct Delegated(PathBuf);

impl Delegated {
    /// Creates a group and moves the daemon into it. `None` if this machine does not allow it.
    fn to(daemon: i32) -> Option<Self> {
        let places = ["/sys/fs/cgroup/unified", "/sys/fs/cgroup"].map(Path::new);
        let root = places.into_iter().find(|place| place.join("cgroup.procs").exists())?;
        let group = Self(root.join(format!("matriarch-chaos-{daemon}")));
        fs::create_dir(&group.0).ok()?;
        let user = fs::metadata(format!("/proc/{daemon}")).ok()?;
        for path in [group.0.clone(), group.0.join("cgroup.procs")] {
            chown(path, Some(user.uid()), Some(user.gid())).ok()?;
        }
        group.hold("", daemon).then_some(group)
    }

    fn hold(&self, below: &str, pid: i32) -> bool {
        fs::write(self.0.join(below).join("cgroup.procs"), pid.to_string()).is_ok()
    }

    /// The names of the groups inside.
    fn inner(&self) -> Vec<String> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let dirs = entries.filter(|entry| entry.path().is_dir());
        dirs.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
    }
}

impl Drop for Delegated {
    #[allow(clippy::disallowed_methods, reason = "control groups, nothing of a data directory")]
    fn drop(&mut self) {
        let above = self.0.parent().unwrap().join("cgroup.procs");
        for group in self.inner().iter().map(String::as_str).chain([""]) {
            let group = self.0.join(group);
            let inside = fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
            inside.lines().for_each(|pid| drop(fs::write(&above, pid)));
            let _best_effort = fs::remove_dir(&group);
        }
    }
}

/// A process that is not visibly part of the Postgres instance.
fn stranger() -> Child {
    Command::new("sleep").arg("600").current_dir("/").process_group(0).spawn().unwrap()
}

/// The daemon is frozen. Every process in the cgroup of its Postgres must end, even one that is
/// found only through the group.
#[tokio::test]
#[cfg_attr(skip = "cgroups", ignore = "MATRIARCH_SKIP")]
async fn the_fencer_kills_the_control_group_of_an_instance() {
    let cluster = lend_pair().await;
    let old = cluster.roles().await.unwrap().0;
    let group =
        require("cgroups", Delegated::to(old.pid().unwrap()).ok_or("this test needs root and cgroup v2"));
    let started = async || anyhow::Ok(old.get("/patroni").await?.json()["postmaster_start_time"].clone());
    let before = started().await.unwrap();
    let restarted = old.send("POST", "/restart", &json!({})).await.unwrap();
    assert_eq!(restarted.status, 200, "{}", restarted.body);
    // When the daemon knows the new server, its fencer knows it too.
    let seen = until(LONG, "the new server in the daemon's status", async || {
        Ok(Some(started().await?).filter(|now| now.is_string() && *now != before))
    });
    cluster.explain(seen.await).unwrap();
    let postmaster = old.postmaster().unwrap();
    let workload = Workload::everywhere(&cluster.servers()).await.unwrap();
    let mut stranger = stranger();
    let own = format!("postgres-{postmaster}");
    assert_eq!(group.inner(), std::slice::from_ref(&own), "those of earlier servers are removed");
    assert!(group.hold(&own, i32::try_from(stranger.id()).unwrap()));
    old.signal(Signal::STOP);
    let next = until(LONG, "a successor", async || {
        for node in cluster.others(old) {
            if node.code("/primary").await == 200 {
                return Ok(Some(node.name.clone()));
            }
        }
        Ok(None)
    });
    let next = cluster.explain(next.await).unwrap();
    let left = matriarch_chaos::cluster::process::working_within(&old.data());
    assert!(left.is_empty(), "{next} leads and of {} are left {left:?}", old.name);
    let ended = stranger.try_wait().unwrap().is_some();
    assert!(ended, "a process in the group is left");
    let _over = (stranger.kill(), stranger.wait());
    old.signal(Signal::CONT);
    cluster.wait_healthy(LONG).await.unwrap();
    cluster.explain(workload.wait_acks_after(Moment::now(), LONG).await).unwrap();
    let own = format!("postgres-{}", old.postmaster().unwrap());
    assert_eq!(group.inner(), [own], "the next server has its own");
    one_writer(&workload.stop().await).unwrap();
}
