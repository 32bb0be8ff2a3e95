//! Generates the reference page of the documentation from the table of keys.

use std::fmt::Write;

use crate::keys::{self, ConfigKey, KeyEffect, KeyScope};

const HEAD: &str = "\
# Configuration

<!-- Generated from config/src/keys: change it there, then run
     MATRIARCH_BLESS=1 cargo test -p matriarch-config --test reference -->

matriarch reads the configuration of Patroni 4.1 without changes. This is one YAML file, or a directory. The `*.yml`
and `*.yaml` files of a directory are merged in the order of their names. A later value replaces an earlier one, and
`null` removes it.

Environment variables `PATRONI_…` replace values of the file. If there is no file, `PATRONI_CONFIGURATION` can contain
all of it. The sections `matriarch:` (variables `MATRIARCH_…`), `pgbouncer:` and `backup:` do not exist in Patroni.

The settings of the cluster are in the store. A new cluster takes them from `bootstrap.dcs` of the node that creates it.
If `bootstrap.dcs` does not name them, it gets `failsafe_mode: true` and `ttl: 10`, or 3 on the embedded store without
synchronous replication. Later, `bootstrap.dcs` has no effect. Then use `matriarchctl edit-config`.

The keys of `postgresql` can be in the file and in the store. The value in the file of the node is used, except for the
parameters that must be the same on every member.

A key marked *not yet* has no effect, and gives a warning. An unknown key also gives a warning, and a wrong value an
error. `matriarch check FILE` shows all of them.

`matriarch schema` prints a JSON schema of this file. With it, an editor completes keys and marks mistakes. For the YAML
language server, write it to `matriarch.schema.json`, and begin the file with
`# yaml-language-server: $schema=matriarch.schema.json`.

Durations are in seconds, or have a unit: `us`, `ms`, `s`, `min`, `h`, `d`. Sizes are in bytes, or have a unit: `B`,
`kB`, `MB`, `GB`, `TB` (1 kB is 1024 bytes). Booleans are `on`, `off`, `true`, `false`, `yes`, `no`, `1`, `0`.
";

const TIMING: &str = "
## How ttl, loop_wait and retry_timeout fit together

The lease is renewed five times per `ttl`. This does not depend on `loop_wait`. The shortest `ttl` is 2 s. With etcd,
there is a warning below 10 s. Members that run Patroni use at least 20 s.

`loop_wait` + 2 × `retry_timeout` must not be longer than `ttl`. Otherwise the daemon uses shorter times. If you have
set one of the two, a warning says which times are used. From a `ttl` of 20 s on, these are the same as in Patroni.
";

/// The reference page in Markdown.
#[must_use]
pub fn reference() -> String {
    let mut page = HEAD.to_owned();
    table(&mut page, "The node's file", |key| key.scope == KeyScope::Local);
    table(&mut page, "The node's file or the cluster's settings", |key| key.scope == KeyScope::Both);
    table(&mut page, "The cluster's settings", |key| key.scope == KeyScope::Dynamic);
    page.push_str(TIMING);
    page.push_str(&parameters());
    page.push_str(&variables());
    page
}

fn table(page: &mut String, title: &str, belongs: impl Fn(&ConfigKey) -> bool) {
    let _ = write!(page, "\n## {title}\n\n| key | type | default | |\n|---|---|---|---|\n");
    for key in keys::all().filter(|key| belongs(key)) {
        let default = if key.default.is_empty() { String::new() } else { format!("`{}`", key.default) };
        let effect = match key.effect {
            KeyEffect::Now => String::new(),
            KeyEffect::Later => " *Not yet.*".to_owned(),
            KeyEffect::Never(why) => format!(" No effect: {why}."),
        };
        let _ = writeln!(
            page,
            "| `{}` | {} | {default} | {}{effect} |",
            key.path,
            key.kind.name(),
            key.description
        );
    }
}

fn parameters() -> String {
    let mut page = "\n## Postgres parameters that must be the same on every member\n
These are taken only from the settings of the cluster. If a value is not accepted, the default is used, with a warning.

`listen_addresses` and `port` come from `postgresql.listen`, and `cluster_name` from `scope`. `restart_after_crash` is
always off.\n
| parameter | default | accepted |\n|---|---|---|\n"
        .to_owned();
    for managed in crate::managed_parameters::MANAGED.iter().filter(|managed| !managed.default.is_empty()) {
        let _ =
            writeln!(page, "| `{}` | `{}` | {} |", managed.name, managed.default, managed.accepts.wanted());
    }
    page
}

fn variables() -> String {
    let mut page = "\n## Environment variables\n
Postgres and other programs do not get these variables from the daemon. `PATRONI_ETCD_…` means the same as
`PATRONI_ETCD3_…`. Lists are YAML, or texts with commas. Maps are YAML, with or without braces.

`PATRONI_LOGLEVEL`, `PATRONI_LOGFORMAT` and `PATRONI_LOG_DATEFMT` are old names. `matriarchctl` also reads
`PATRONICTL_CONFIG_FILE` and `DCS_URL`.\n
| variable | key |\n|---|---|\n"
        .to_owned();
    for (name, path) in crate::environment::variables() {
        let _ = writeln!(page, "| `{name}` | `{path}` |");
    }
    page
}
