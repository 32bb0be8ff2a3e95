//! Completes the databases that `pg_rewind` has brought back. That of Postgres 13 copies no `PG_VERSION`, so a database
//! that only the lost history has dropped would refuse each login.

use std::path::Path;
use std::{fs, io};

use matriarch_postgres::data_files::list_local;
use matriarch_postgres::files;

const VERSION: &str = "PG_VERSION";

/// Gives each database that lacks it the version file of the data directory. Blocking.
pub(super) fn complete(data_dir: &Path) -> io::Result<()> {
    let version = fs::read(data_dir.join(VERSION))?;
    let mut pending = vec!["base".to_owned(), "pg_tblspc".to_owned()];
    while let Some(directory) = pending.pop() {
        let path = data_dir.join(&directory);
        // Only the default tablespace of a database has these two files.
        if path.join("pg_filenode.map").try_exists()? {
            if !path.join(VERSION).try_exists()? {
                files::write(&path.join(VERSION), &version, files::mode_for(data_dir))?;
            }
        } else if directory.split('/').count() < 4 {
            let directories = list_local(data_dir, &directory)?.into_iter().filter(|it| it.size.is_none());
            pending.extend(directories.map(|it| it.path).filter(|path| !is_of_other_version(path, &version)));
        }
    }
    Ok(())
}

/// A tablespace can also have the files of another major version, under `PG_MAJOR_CATALOG`.
fn is_of_other_version(path: &str, version: &[u8]) -> bool {
    let major = path.split('/').nth(2).and_then(|name| name.strip_prefix("PG_")?.split('_').next());
    major.is_some_and(|major| major.as_bytes() != version.trim_ascii())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_home_of_a_database_gets_the_file() {
        let root = tempfile::tempdir().unwrap();
        let (data, space) = (root.path().join("data"), root.path().join("space"));
        let homes = ["data/base/5", "space/PG_13_202007201/6"];
        let others = ["data/base/6", "space/PG_13_202007201/5", "space/PG_12_201909212/6"];
        for directory in homes.iter().chain(&others).chain(&["data/pg_tblspc"]) {
            fs::create_dir_all(root.path().join(directory)).unwrap();
        }
        std::os::unix::fs::symlink(space, data.join("pg_tblspc/7")).unwrap();
        fs::write(data.join(VERSION), "13\n").unwrap();
        for directory in [homes[0], homes[1], others[2]] {
            fs::write(root.path().join(directory).join("pg_filenode.map"), "").unwrap();
        }
        complete(&data).unwrap();
        let read = |directory: &str| fs::read_to_string(root.path().join(directory).join(VERSION)).ok();
        assert_eq!(homes.map(read), [Some("13\n".to_owned()), Some("13\n".to_owned())]);
        assert_eq!(others.map(read), [None, None, None]);
    }
}
