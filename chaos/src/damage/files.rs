//! The kinds of files, and what a disk does to them.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::ValueEnum;
use fastrand::Rng;

use crate::ClusterNode;

const BLOCK: usize = 8192;

/// A kind of file in a data directory, or beside it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[allow(missing_docs, reason = "the names are those of Postgres")]
pub enum FileKind {
    Heap,
    Toast,
    Index,
    Catalog,
    FreeSpaceMap,
    VisibilityMap,
    Sequence,
    CommitLog,
    Multixact,
    TwoPhase,
    FileNodeMap,
    ControlFile,
    Slot,
    Wal,
    StoreLog,
    OwnState,
}

/// What happens to the file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
#[allow(missing_docs, reason = "the names say it")]
pub enum Harm {
    ZeroedBlock,
    FlippedBytes,
    Shortened,
    Missing,
    OlderVersion,
}

/// Returns the files of a directory that have content, sorted.
fn files_in(directory: &Path) -> anyhow::Result<Vec<PathBuf>> {
    let entries = fs::read_dir(directory).with_context(|| format!("list {}", directory.display()))?;
    let has_content = |file: &PathBuf| file.metadata().is_ok_and(|found| found.is_file() && found.len() > 0);
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).filter(has_content).collect();
    files.sort();
    Ok(files)
}

impl FileKind {
    /// Chooses a file of this kind on a running node.
    pub(super) async fn choose(self, node: &ClusterNode, random: &mut Rng) -> anyhow::Result<PathBuf> {
        let data = node.data();
        let relation = async |name: &str, fork: &str| {
            anyhow::Ok(
                data.join(node.cell(&format!("select pg_relation_filepath({name}) || '{fork}'")).await?),
            )
        };
        let choices = match self {
            Self::Heap => vec![relation("'t'", "").await?],
            Self::Toast => {
                vec![relation("(select reltoastrelid from pg_class where relname = 't')", "").await?]
            }
            Self::Index => vec![relation("'t_pkey'", "").await?],
            Self::Catalog => {
                let names =
                    ["'pg_class'", "'pg_attribute'", "'pg_class_oid_index'", "'pg_authid'", "'pg_database'"];
                vec![relation(random.choice(names).unwrap_or_default(), "").await?]
            }
            Self::FreeSpaceMap => vec![relation("'t'", "_fsm").await?],
            Self::VisibilityMap => vec![relation("'t'", "_vm").await?],
            Self::Sequence => vec![relation("'numbers'", "").await?],
            Self::CommitLog => files_in(&data.join("pg_xact"))?,
            Self::Multixact => {
                [files_in(&data.join("pg_multixact/offsets"))?, files_in(&data.join("pg_multixact/members"))?]
                    .concat()
            }
            Self::TwoPhase => files_in(&data.join("pg_twophase"))?,
            Self::FileNodeMap => {
                let map = |file: PathBuf| file.with_file_name("pg_filenode.map");
                vec![map(relation("'pg_class'", "").await?), map(relation("'pg_authid'", "").await?)]
            }
            Self::ControlFile => vec![data.join("global/pg_control")],
            Self::Slot => {
                let slots = node.sql("select slot_name from pg_replication_slots order by 1").await?.concat();
                slots.iter().map(|slot| data.join("pg_replslot").join(slot).join("state")).collect()
            }
            Self::Wal => vec![
                data.join("pg_wal")
                    .join(node.cell("select redo_wal_file from pg_control_checkpoint()").await?),
            ],
            Self::StoreLog => files_in(&node.dir.join("raft"))?,
            Self::OwnState => {
                let mut beside = files_in(&node.dir)?;
                // The log is that of Postgres, and the reserves have only zeros.
                let is_state = |end: &str| end != "log" && !end.ends_with("reserve");
                beside.retain(|file| file.file_stem() == data.file_name());
                beside.retain(|file| file.extension().is_some_and(|end| is_state(&end.to_string_lossy())));
                beside
            }
        };
        random.choice(choices).with_context(|| format!("{} has no file of the kind {self:?}", node.name))
    }
}

impl Harm {
    /// Harms the file. `older` is an earlier version of it. Without `at`, a byte that is in use is chosen.
    pub(super) fn apply(
        self,
        file: &Path,
        older: &[u8],
        at: Option<usize>,
        random: &mut Rng,
    ) -> anyhow::Result<()> {
        let mut bytes = fs::read(file).with_context(|| format!("read {}", file.display()))?;
        let used = bytes.iter().enumerate().filter(|(_, byte)| **byte != 0).map(|(at, _)| at);
        let at = at.or_else(|| random.choice(used.collect::<Vec<_>>())).unwrap_or_default();
        let block = at / BLOCK * BLOCK;
        match self {
            Self::ZeroedBlock => bytes.iter_mut().skip(block).take(BLOCK).for_each(|byte| *byte = 0),
            Self::FlippedBytes => bytes.iter_mut().skip(at).take(8).for_each(|byte| *byte = !*byte),
            Self::Shortened => bytes.truncate(if bytes.len() > BLOCK { block } else { at }),
            Self::Missing => return Ok(fs::remove_file(file)?),
            Self::OlderVersion => bytes = older.to_vec(),
        }
        Ok(fs::write(file, bytes)?)
    }
}
