//! Marks the data that a restore of the cluster puts in place. The mark is the text of `standby.signal`.
//! So it moves with the directory, the data never start as a primary, and Postgres removes it at the
//! promotion.

use std::io;
use std::path::Path;

use matriarch_dcs::Timeline;
use matriarch_postgres::{Paths, files};

/// The first line of the mark, without the number.
const HEADING: &str = "restored by matriarch in place of timeline ";

/// What a new daemon must know to complete the restore.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreMark {
    /// The timeline of the replaced data.
    pub replaces: Timeline,
    /// The restore as JSON, for the record `matriarch/restores`.
    pub record: String,
    /// The quarantine entry from which the data came.
    pub entry: String,
}

impl RestoreMark {
    /// Reads the mark of the data directory. `None` if it has none.
    pub fn read(paths: &Paths) -> io::Result<Option<Self>> {
        match std::fs::read(paths.standby_signal()) {
            Ok(text) => Ok(Self::parse(&String::from_utf8_lossy(&text))),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) => {
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let mut lines = text.strip_prefix(HEADING)?.lines().map(str::to_owned);
        let replaces = Timeline(lines.next()?.parse().ok()?);
        Some(Self { replaces, record: lines.next()?, entry: lines.next().unwrap_or_default() })
    }

    /// Marks the directory `data`, which will replace the data directory.
    pub fn write(&self, paths: &Paths, data: &Path) -> io::Result<()> {
        let text = format!("{HEADING}{}\n{}\n{}", self.replaces.0, self.record, self.entry);
        files::write(&data.join("standby.signal"), text.as_bytes(), files::mode_for(&paths.data_dir))
            .map(drop)
    }
}
