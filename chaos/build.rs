//! Turns each name in `MATRIARCH_SKIP` into `cfg(skip = "NAME")`. A test that needs what the name stands for is then
//! counted as ignored. The test runner cannot decide this at run time: it would count the test as passed.

/// What a machine may lack. docs/src/developing.md explains each name.
const NAMES: &str = "cgroups namespaces volumes systemd sshd weed new-pgbouncer second-postgres postgres-13 \
                     postgres-14 postgres-15 postgres-16 postgres-17 postgres-18 postgres-19";

fn main() {
    let known: Vec<&str> = NAMES.split(' ').collect();
    println!("cargo::rerun-if-env-changed=MATRIARCH_SKIP");
    println!("cargo::rustc-check-cfg=cfg(skip, values(\"{}\"))", known.join("\", \""));
    let skipped = std::env::var("MATRIARCH_SKIP").unwrap_or_default();
    for name in skipped.split([',', ' ']).filter(|name| !name.is_empty()) {
        if known.contains(&name) {
            println!("cargo::rustc-cfg=skip=\"{name}\"");
        } else {
            println!("cargo::error=MATRIARCH_SKIP has the unknown name {name}: use some of {NAMES}");
        }
    }
}
