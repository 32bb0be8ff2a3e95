//! Tests backups whose files are read from a replica, with OpenSSH.

use std::path::Path;

use matriarch_chaos::cluster::packages;
use matriarch_chaos::cluster::user::RunAs;
use matriarch_chaos::{Spec, until};
use serde_json::json;

use crate::backup_drills::doctor;
use crate::backups::{
    TIMEOUT, directory, done, has_backup, newest_label, prepare, restored, shell, start_with, unscheduled,
};
use crate::requirements::require;

/// Writes keys, and the program `ssh` into this directory. It starts one `sshd` for each connection, so
/// no port is open. While the file `hold` exists, a connection that would copy files gets no answer.
fn prepare_ssh(sshd: &Path, dir: &Path) {
    let (sshd, at) = (sshd.display(), dir.display());
    // Both sides need the same version of pgBackRest.
    let path = std::env::var("PATH").unwrap();
    let server = format!(
        "HostKey {at}/host\nAuthorizedKeysFile {at}/allowed\nStrictModes no\nSetEnv \"PATH={path}\"\n"
    );
    let client = format!(
        "ProxyCommand {sshd} -i -f {at}/sshd.conf\nIdentityFile {at}/key\nStrictHostKeyChecking no\n\
         UserKnownHostsFile /dev/null\n"
    );
    let program = format!(
        "#!/bin/sh\ncd {at}\necho \"$*\" >> calls\n\
         case \"$*\" in *--process=2*) test -e hold && touch held && sleep 600 ;; esac\n\
         exec ssh -F ssh.conf \"$@\"\n"
    );
    for (name, text) in [("sshd.conf", server), ("ssh.conf", client), ("ssh", program)] {
        std::fs::write(dir.join(name), text).unwrap();
    }
    shell(dir, "chmod 755 ssh; for key in host key; do ssh-keygen -q -t ed25519 -N '' -f $key; done");
    for key in ["host", "key"] {
        RunAs::choose().unwrap().own(&dir.join(key)).unwrap();
    }
}

/// A backup is read from the standby, and can be restored. If the replica refuses the login, or dies
/// during the backup, the files are read from the leader and the cause is named.
#[tokio::test]
#[cfg_attr(skip = "sshd", ignore = "MATRIARCH_SKIP")]
async fn a_backup_is_read_from_a_replica_or_else_from_the_leader() {
    // The tests do not install it, because its package opens a port.
    let sshd = require("sshd", packages::find("sshd").ok_or("sshd is missing: install openssh-server"));
    // pgBackRest must find the password on the replica. The copy has rules of its own.
    let rules = ["local all all scram-sha-256", "host all,replication all all scram-sha-256"];
    let (cluster, repository) =
        prepare(Spec::generated(2).local(&json!({"postgresql": {"pg_hba": rules}}))).await;
    let ssh = directory(&cluster, "ssh");
    prepare_ssh(&sshd, &ssh);
    let mut backup = unscheduled(&repository);
    backup["from_replica"] = json!(true);
    backup["options"]["cmd-ssh"] = json!(ssh.join("ssh"));
    start_with(&cluster, &json!({"backup": backup})).await;
    let (leader, replicas) = cluster.roles().await.unwrap();
    let replica = replicas[0];
    has_backup(&cluster, leader).await;
    let streams = until(TIMEOUT, "the record of the replica", async || {
        Ok(leader.get("/cluster").await?.body.contains("streaming").then_some(()))
    });
    cluster.explain(streams.await).unwrap();
    let text = done(&cluster, &["backup", "run", "--incremental"]).await;
    println!("{text}");
    assert!(text.contains("read from the leader") && text.contains("Permission denied"), "{text}");
    assert!(doctor(&cluster, leader).contains("Permission denied"));

    shell(&ssh, "cp key.pub allowed; rm calls");
    leader.sql("create table orders as select generate_series(1, 42)").await.unwrap();
    let text = done(&cluster, &["backup", "run"]).await;
    println!("{text}");
    assert!(text.contains(&format!("read from the standby {}", replica.name)), "{text}");
    let copier = shell(&ssh, "grep -e --process=2 calls");
    assert!(copier.contains(replica.data().to_str().unwrap()), "{copier}");
    let label = newest_label(&cluster, leader).await;
    assert_eq!(restored(&cluster, &["--backup", &label], "select count(*) from orders").await, "42");

    shell(&ssh, "touch hold");
    let (text, ()) = tokio::join!(done(&cluster, &["backup", "run"]), async {
        let held = until(TIMEOUT, "the backup", async || Ok(ssh.join("held").exists().then_some(())));
        cluster.explain(held.await).unwrap();
        replica.kill();
    });
    println!("{text}");
    assert!(text.contains("read from the leader") && text.contains("during the backup"), "{text}");
    done(&cluster, &["backup", "verify"]).await;
}
