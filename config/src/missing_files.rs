//! Finds files and programs in the configuration that do not exist on this machine.

use std::fs::File;

use crate::problem::Problem;
use crate::read;
use crate::tree::YamlNode;

const FILES: [&str; 12] = [
    "restapi.certfile",
    "restapi.keyfile",
    "restapi.cafile",
    "ctl.certfile",
    "ctl.keyfile",
    "ctl.cacert",
    "etcd3.cacert",
    "etcd3.cert",
    "etcd3.key",
    "raft.cacert",
    "raft.cert",
    "raft.key",
];

/// The files that libpq reads for a login.
const LOGIN_FILES: [&str; 4] = ["sslrootcert", "sslcert", "sslkey", "sslcrl"];

/// The keys of login files. The value `system` means the certificates of the machine, not a file.
fn login_file_keys(tree: &YamlNode) -> Vec<String> {
    let logins = ["superuser", "replication", "rewind"];
    let keys = logins
        .iter()
        .flat_map(|role| LOGIN_FILES.map(|file| format!("postgresql.authentication.{role}.{file}")));
    keys.filter(|key| read::text(tree, key).is_some_and(|file| file != "system")).collect()
}

/// Returns one problem for each missing file.
pub(crate) fn problems(tree: &YamlNode) -> Vec<Problem> {
    let key = "postgresql.bin_dir";
    let program = crate::bin_dirs::in_force(tree).map(|dir| {
        let name = read::text(tree, "postgresql.bin_name.postgres");
        dir.join(name.unwrap_or_else(|| "postgres".to_owned()))
    });
    let program = program.filter(|program| !program.is_file()).map(|program| {
        let found = format!("does not contain the program {}", program.display());
        let advice = "write the directory of PostgreSQL's programs, such as /usr/lib/postgresql/17/bin";
        Problem::error(&tree.place_of(key), key, found, advice)
    });
    let keys = FILES.map(str::to_owned).into_iter().chain(login_file_keys(tree));
    let unreadable = keys.filter_map(|key| {
        let file = read::path(tree, &key)?;
        let error = File::open(&file).err()?;
        let found = format!("names {}, which cannot be read: {error}", file.display());
        let advice = "write the path of a file that this user may read";
        Some(Problem::error(&tree.place_of(&key), &key, found, advice))
    });
    program.into_iter().chain(unreadable).collect()
}
