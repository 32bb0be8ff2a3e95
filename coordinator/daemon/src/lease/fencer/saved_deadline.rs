//! Keeps a copy of the fencer's deadline in a file. If the daemon and the fencer are killed together, the next
//! daemon enforces that deadline. The file is not synced, because a reboot ends Postgres too.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use matriarch_dcs::Moment;

use crate::lease::LeaseFlags;
use crate::lease::fencer::FencerLaunch;

/// Name of the file. It has a [`Moment`] as 8 bytes, and 0 while the fencer is not armed.
const FILE: &str = "deadline";

/// Returns the last deadline that a daemon has saved. It may have passed.
pub fn read(launch: &FencerLaunch) -> Option<Moment> {
    let bytes = fs::read(launch.folder.join(FILE)).ok()?;
    Some(Moment(u64::from_le_bytes(bytes.try_into().ok()?)))
}

/// Saves each deadline that the fencer confirms. Nothing waits for this, because the disk may hang.
pub async fn keep_saved(flags: Arc<LeaseFlags>, folder: PathBuf) {
    let mut reports = flags.fencer.reports.subscribe();
    let mut saved = None;
    while reports.changed().await.is_ok() {
        let until = reports.borrow_and_update().map(|report| report.until);
        let Some(until) = until.filter(|until| saved != Some(*until)) else { continue };
        let file = folder.join(FILE);
        let written = tokio::task::spawn_blocking(move || write(&file, until)).await;
        // After a failure, the next report brings another try.
        saved = matches!(written, Ok(Ok(()))).then_some(until);
    }
}

/// Overwrites the file in place, so that it is never empty and needs no new disk space.
fn write(file: &Path, until: Moment) -> io::Result<()> {
    File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .open(file)?
        .write_all_at(&until.0.to_le_bytes(), 0)
}
