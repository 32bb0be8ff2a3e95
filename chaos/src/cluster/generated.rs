//! Runs `matriarch --generate-config` for the hosts of a test cluster, as the manual says. Each host gets its own copy
//! of the folder `passwords`.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::Context;
use serde_json::{Value, json};

use crate::cluster::hosts::Host;
use crate::cluster::net::Subnet;
use crate::cluster::spec::{
    REPLICATION_PASSWORD, REST_LOGIN, STORE_PASSWORD, SUPERUSER_PASSWORD, Spec, WITNESS, merge,
};
use crate::cluster::user::RunAs;
use crate::cluster::{COMMAND_TIMEOUT, process};

/// The generator keeps the password files that it finds.
const PASSWORDS: [(&str, &str); 4] = [
    ("superuser", SUPERUSER_PASSWORD),
    ("replication", REPLICATION_PASSWORD),
    ("restapi", REST_LOGIN.1),
    ("raft", STORE_PASSWORD),
];

/// Returns the generated file of the member `name`, and copies the passwords into its directory `own`.
pub(super) async fn file(spec: &Spec, name: &str, net: &Subnet, own: &Path) -> anyhow::Result<Value> {
    let (user, dir) = (RunAs::choose()?, own.with_file_name("generated"));
    let (file, passwords) = (dir.join(name).with_extension("yml"), dir.join("passwords"));
    for dir in [&dir, &passwords, own] {
        fs::create_dir_all(dir)?;
        user.own(dir)?;
    }
    for (name, password) in PASSWORDS {
        let file = passwords.join(name);
        fs::write(&file, password)?;
        fs::set_permissions(&file, fs::Permissions::from_mode(0o600))?;
        user.own(&file)?;
    }
    let mut generate = Command::new(own.with_file_name("bin").join("matriarch"));
    generate.args(["--generate-config", "--scope", &spec.scope, "--name", name]);
    generate.args(["--memory", "1GB", "--members", &members(spec, net)]).arg(&file);
    // Nothing listens on this port. A server of this machine would be taken over.
    generate.env("PGPORT", "1");
    if spec.etcd > 0 {
        generate.env("PATRONI_ETCD3_HOSTS", spec.etcd_hosts(net).join(","));
    }
    let mut copy = Command::new("cp");
    copy.arg("-a").arg(&passwords).arg(own);
    for mut command in [generate, copy] {
        user.apply(command.current_dir(&dir));
        process::run(command, COMMAND_TIMEOUT).await?;
    }
    let text = fs::read_to_string(&file)?.replace(&*dir.to_string_lossy(), &own.to_string_lossy());
    let mut tree = serde_saphyr::from_str(&text).with_context(|| format!("read {}", file.display()))?;
    if name != WITNESS && !spec.pool {
        merge(&mut tree, &json!({"bootstrap": {"dcs": {"pgbouncer": null}}}));
    }
    Ok(tree)
}

/// The argument of `--members`.
fn members(spec: &Spec, net: &Subnet) -> String {
    let member = |name: &str, host: Host, site: Option<&&str>| {
        let site = site.map(|site| format!("@{site}")).unwrap_or_default();
        format!("{name}={}{site}", net.front(host.number()))
    };
    let nodes = (0..).take(spec.founders()).map(|index| {
        let host = Host::Node(index);
        member(&host.dir(), host, spec.sites.get(usize::from(index)))
    });
    let witness = spec.witness.then(|| member(WITNESS, Host::Store(0), spec.sites.first().map(|_| &WITNESS)));
    nodes.chain(witness).collect::<Vec<_>>().join(",")
}
