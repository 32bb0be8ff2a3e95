//! The path of a file of a table or an index.

use crate::PAGES_PER_FILE;

/// The object IDs of the tablespaces `pg_default` and `pg_global`.
const DEFAULT_TABLESPACE: u32 = 1663;
const GLOBAL_TABLESPACE: u32 = 1664;

/// The part of a relation that a file has.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fork {
    /// Its rows.
    Main,
    /// The free space map or the visibility map. Their pages can change without a new LSN.
    Map,
    /// The empty state of an unlogged relation.
    Init,
}

/// A file of a permanent or unlogged relation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RelationFile {
    /// The object ID of its tablespace.
    pub tablespace: u32,
    /// The object ID of its database. `None` for a shared catalog.
    pub database: Option<u32>,
    /// Its `relfilenode`.
    pub node: u32,
    /// Its fork.
    pub fork: Fork,
    /// The number of its first page in the relation.
    pub first_page: u32,
}

impl RelationFile {
    /// Reads a path in the data directory, such as `base/5/16385.1`. `None` for any other file.
    #[must_use]
    pub fn parse(path: &str) -> Option<Self> {
        let (tablespace, database, name) = match path.split('/').collect::<Vec<_>>()[..] {
            ["global", name] => (GLOBAL_TABLESPACE, None, name),
            ["base", database, name] => (DEFAULT_TABLESPACE, Some(database.parse().ok()?), name),
            ["pg_tblspc", tablespace, _, database, name] => {
                (tablespace.parse().ok()?, Some(database.parse().ok()?), name)
            }
            _ => return None,
        };
        let (name, segment) = name.split_once('.').unwrap_or((name, "0"));
        let (node, fork) = match name.split_once('_') {
            None => (name, Fork::Main),
            Some((node, "fsm" | "vm")) => (node, Fork::Map),
            Some((node, "init")) => (node, Fork::Init),
            Some(_) => return None,
        };
        let first_page = segment.parse::<u32>().ok()?.checked_mul(PAGES_PER_FILE)?;
        Some(Self { tablespace, database, node: node.parse().ok()?, fork, first_page })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_names_its_relation() {
        let read = |path| {
            RelationFile::parse(path).map(|it| (it.tablespace, it.database, it.node, it.fork, it.first_page))
        };
        assert_eq!(read("base/5/16385.2"), Some((1663, Some(5), 16385, Fork::Main, 262_144)));
        assert_eq!(
            read("pg_tblspc/16384/PG_15_202209061/5/16385_vm"),
            Some((16384, Some(5), 16385, Fork::Map, 0))
        );
        assert_eq!(read("global/1262"), Some((1664, None, 1262, Fork::Main, 0)));
        for other in ["pg_xact/0000", "base/5/t3_16385", "base/5/pg_filenode.map", "base/5/16385.bak"] {
            assert_eq!(read(other), None, "{other}");
        }
    }
}
