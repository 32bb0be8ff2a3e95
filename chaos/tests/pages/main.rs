//! Plays the commands of the pages for operators as they stand there, on hosts with systemd. The
//! hosts are containers with the files of this machine; `play.py` has the steps.
//! `MATRIARCH_PAGES_PART` chooses one of its parts.

#![allow(clippy::unwrap_used, clippy::panic, reason = "a panic is a failed test, in its helpers too")]

use std::path::Path;
use std::process::Command;

use matriarch_chaos::cluster::packages::{self, RequiredProgram};
use matriarch_chaos::cluster::setup;

use crate::requirements::require;

#[path = "../common/requirements.rs"]
mod requirements;

/// Programs that the tests do not install by themselves, because they change how a machine is used.
const NEEDED: [&str; 6] = ["systemd-nspawn", "sudo", "sshd", "socat", "etcdctl", "pg_createcluster"];
/// The Python of the distribution, which has the modules.
const PYTHON: &str = "/usr/bin/python3";

#[tokio::test]
#[cfg_attr(skip = "systemd", ignore = "MATRIARCH_SKIP")]
async fn the_commands_of_the_pages_work_on_hosts_with_systemd() {
    let has_modules = Command::new(PYTHON)
        .args(["-c", "import yaml, django, dj_database_url, psycopg2"])
        .output()
        .is_ok_and(|ran| ran.status.success());
    let has_programs = NEEDED.iter().all(|program| packages::find(program).is_some());
    let advice = "this test needs root, and Debian's systemd-container, dbus, sudo, openssh-server, socat, etcd-client, \
                  postgresql, python3-yaml, python3-psycopg2, python3-django and python3-dj-database-url";
    require(
        "systemd",
        (rustix::process::geteuid().is_root() && has_modules && has_programs).then_some(()).ok_or(advice),
    );
    let tools = setup::tools().await.unwrap();
    setup::etcd().unwrap();
    setup::pgbackrest().unwrap();
    packages::get("pgbouncer", RequiredProgram::Pgbouncer).unwrap();
    packages::get("ip", RequiredProgram::Iproute).unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/pages/play.py");
    let mut play = Command::new(PYTHON);
    play.arg("-B").arg(script).arg(&tools.built).arg(setup::patroni().await.unwrap());
    play.args(std::env::var_os("MATRIARCH_PAGES_PART"));
    // Each command and each wait in it has a deadline.
    let ended = play.output().unwrap();
    let printed =
        [ended.stdout, ended.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
    assert!(ended.status.success(), "{printed}");
    println!("{printed}");
}
