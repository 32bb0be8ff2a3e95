//! Tests the daemon as the first process of a container.

use std::process::Command;

use matriarch_chaos::cluster::{process, setup};
use rustix::process::Signal;

use crate::requirements::require;

/// P159: as the first process of a container, matriarch forwards signals to the daemon, reaps
/// orphaned processes, and ends with the daemon.
#[tokio::test]
#[cfg_attr(skip = "namespaces", ignore = "MATRIARCH_SKIP")]
async fn as_the_first_process_it_reaps_and_passes_signals_on() {
    let own = ["--user", "--map-user=1000", "--map-group=1000", "--pid", "--fork", "--kill-child"];
    let works = Command::new("unshare").args(own).arg("true").status().is_ok_and(|status| status.success());
    require(
        "namespaces",
        works.then_some(()).ok_or("this test needs unshare, and the right to make user namespaces"),
    );
    let program = setup::tools().await.unwrap().built.join("matriarch");
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("n1.yml");
    // No store answers there, so the daemon waits for it.
    let free = matriarch_dcs::test_ports::free_address("127.0.0.1").unwrap();
    let yaml = format!(
        "scope: demo\nname: n1\nrestapi: {{listen: '{free}'}}\netcd3: {{host: '127.0.0.1:1'}}\n\
         postgresql: {{listen: '127.0.0.1:5432', data_dir: {}, authentication: {{superuser: {{username: p}}, \
         replication: {{username: r}}}}}}\n",
        dir.path().join("data").display()
    );
    std::fs::write(&file, yaml).unwrap();
    let mut as_root = Command::new("unshare");
    let refused = as_root.arg("--map-root-user").arg(&program).arg(&file).output().unwrap();
    assert!(String::from_utf8_lossy(&refused.stderr).contains("does not run as root"), "{refused:?}");
    let log = std::fs::File::create(dir.path().join("log")).unwrap();
    let mut outer = Command::new("unshare")
        .args(own)
        .arg(&program)
        .arg(&file)
        .env("PATH", std::env::var("PATH").unwrap())
        .stdout(log.try_clone().unwrap())
        .stderr(log)
        .spawn()
        .unwrap();
    let children = |parent: u32| -> Vec<u32> {
        let list =
            std::fs::read_to_string(format!("/proc/{parent}/task/{parent}/children")).unwrap_or_default();
        list.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
    };
    let until = |what: &str, holds: &dyn Fn() -> bool| {
        let end = matriarch_dcs::Moment::now() + std::time::Duration::from_secs(30);
        while !holds() {
            let log = std::fs::read_to_string(dir.path().join("log")).unwrap_or_default();
            assert!(matriarch_dcs::Moment::now() < end, "waited in vain for {what}\n{log}");
            std::thread::park_timeout(std::time::Duration::from_millis(20));
        }
    };
    until("the daemon", &|| children(outer.id()).first().is_some_and(|first| !children(*first).is_empty()));
    let first = children(outer.id())[0];
    let daemon = children(first)[0];
    // If the parent of a process ends, the first process becomes its parent.
    let orphan = Command::new("nsenter")
        .args([
            "--user",
            "--preserve-credentials",
            "--pid",
            "--target",
            &first.to_string(),
            "sh",
            "-c",
            "(sleep 600 &)",
        ])
        .status()
        .unwrap();
    assert!(orphan.success());
    until("the orphan at the first process", &|| children(first).len() > 1);
    for orphan in children(first).into_iter().filter(|child| *child != daemon) {
        process::signal(orphan.cast_signed(), Signal::TERM);
    }
    until("the orphan's end", &|| children(first) == [daemon]);
    let hears = |pid: u32| {
        let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        caught
            .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
            .is_some_and(|mask| mask >> 14 & 1 == 1)
    };
    until("a daemon that hears SIGTERM", &|| hears(daemon));
    process::signal(first.cast_signed(), Signal::TERM);
    // Both processes end by themselves. The store was never reached, so there is no handover.
    assert_eq!(outer.wait().unwrap().code(), Some(0));
}
