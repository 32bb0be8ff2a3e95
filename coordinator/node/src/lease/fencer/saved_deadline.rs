//! Keeps a copy of the fencer's deadline in shared memory. If the daemon and the fencer are killed together, the next
//! daemon enforces that deadline. It is not on disk, because a disk may hang, and a reboot ends Postgres too.

use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;

use matriarch_dcs::Moment;
use matriarch_fencing::deadline::{Deadline, Now};
use matriarch_fencing::process_table::DataDirIdentity;
use matriarch_fencing::protocol::FencerCommand;
use matriarch_postgres::Paths;
use rustix::fs::OFlags;

use crate::lease::LeaseFlags;
use crate::lease::fencer::supervisor::{
    FencerLink, FencerStartError, {self},
};
use crate::lease::fencer::{FencerLaunch, send_without_blocking};
use crate::lease::shared_memory::open;

/// Returns the file for this data directory. It has a [`Moment`] as 8 bytes, and exists while the fencer is armed.
fn file(paths: &Paths) -> PathBuf {
    paths.in_shared_memory("deadline")
}

/// Returns the last deadline that a daemon has saved. It may have passed.
pub fn read(paths: &Paths) -> Option<Moment> {
    let mut bytes = [0; 8];
    open(&file(paths), OFlags::RDONLY).ok()?.read_exact_at(&mut bytes, 0).ok()?;
    Some(Moment(u64::from_le_bytes(bytes)))
}

/// Starts a fencer with the deadline of the daemon before, if its fencer has ended. The lease thread starts only after
/// the store has answered, and this daemon may be killed before. Returns `None` if no fencer is needed.
///
/// # Errors
/// If the fencer cannot be started.
pub fn replace_fencer(
    launch: &FencerLaunch,
    paths: &Paths,
    deadline: Option<Moment>,
) -> Result<Option<FencerLink>, FencerStartError> {
    let Some(deadline) = deadline.filter(|deadline| *deadline > Moment::now()) else { return Ok(None) };
    if supervisor::connect_to_former(launch).map_err(FencerStartError::Start)?.is_some() {
        return Ok(None);
    }
    supervisor::create_folder(launch)?;
    let (home, now) = (DataDirIdentity::of(&paths.data_dir, paths.server_name()), Now::read());
    let arm =
        FencerCommand::Arm { number: 0, deadline: Deadline::grace(deadline.since(now.boot), now), home };
    supervisor::start(launch, |link| send_without_blocking(link, &arm, None)).map(Some)
}

/// Saves each deadline that the fencer confirms, until the lease thread ends.
pub async fn keep_saved(flags: Arc<LeaseFlags>, paths: Paths) {
    let (mut reports, file) = (flags.fencer.reports.subscribe(), file(&paths));
    let mut is_logged = false;
    while reports.changed().await.is_ok() {
        let Some(report) = *reports.borrow_and_update() else { continue };
        let saved = match report.armed {
            true => open(&file, OFlags::WRONLY | OFlags::CREATE)
                .and_then(|file| file.write_all_at(&report.until.0.to_le_bytes(), 0)),
            false => std::fs::remove_file(&file),
        };
        if let Err(error) = saved
            && report.armed
            && !std::mem::replace(&mut is_logged, true)
        {
            tracing::warn!("the deadline of the lease is not saved in {}: {error}", file.display());
        }
    }
}
