//! Tells a disk that hangs from one that is slow, while a step, a promotion, a change of upstream or a backend waits.
//! An idle node is not probed, because it must write nothing.

use std::fs::{
    File, OpenOptions, {self},
};
use std::io::{
    Read as _, {self},
};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use matriarch_dcs::Moment;
use matriarch_member::settings::Settings;
use rustix::fs::OFlags;
use tokio::sync::watch;

/// Pause before each probe. Most steps and promotions have ended by then.
const INTERVAL: Duration = Duration::from_millis(250);

/// Since when the running probe has waited.
#[derive(Debug, Clone, Default)]
pub struct DiskProbe(Arc<watch::Sender<Option<Moment>>>);

impl DiskProbe {
    /// Returns true if a probe has got no answer in time, and still waits.
    pub fn hangs(&self, settings: &Settings) -> bool {
        let timeout = matriarch_core::disk_timeout(settings.cluster.ttl);
        self.0.borrow().is_some_and(|since| Moment::now().since(since) >= timeout)
    }

    /// Probes the data directory, `pg_wal` and the tablespaces again and again. Returns when one of them hangs.
    pub async fn until_hung(&self, settings: &Settings) {
        loop {
            tokio::time::sleep(INTERVAL).await;
            if self.hangs(settings) {
                return;
            }
            self.begin(settings);
        }
    }

    /// Begins a probe, unless one runs: probes that hang would use up all threads.
    pub fn begin(&self, settings: &Settings) {
        if self.0.borrow().is_some() {
            return;
        }
        self.0.send_replace(Some(Moment::now()));
        let (since, paths) = (self.clone(), settings.paths.clone());
        tokio::task::spawn_blocking(move || {
            let tablespaces = fs::read_dir(paths.data_dir.join("pg_tblspc")).into_iter().flatten().flatten();
            let folders =
                [paths.wal(), paths.data_dir].into_iter().chain(tablespaces.map(|link| link.path()));
            // An error is an answer too.
            folders.for_each(|folder| drop(probe(&folder)));
            since.0.send_replace(None);
        });
    }
}

/// Sets the time of a directory again, which waits for a frozen file system. Then reads one block past the cache,
/// which waits for the device. `fsync` would also wait for the writes of others on a busy disk.
fn probe(folder: &Path) -> io::Result<()> {
    #[repr(align(4096))]
    struct Block([u8; 4096]);

    File::open(folder)?.set_modified(folder.metadata()?.modified()?)?;
    let Some(file) = file_with_data(folder) else { return Ok(()) };
    let flags = (OFlags::DIRECT | OFlags::NONBLOCK).bits().cast_signed();
    OpenOptions::new().read(true).custom_flags(flags).open(file)?.read(&mut Block([0; 4096]).0).map(drop)
}

/// Returns a file that is not empty. If there is none at the top, as in a tablespace, it searches the subdirectories.
fn file_with_data(folder: &Path) -> Option<PathBuf> {
    let entries = || {
        let entries = fs::read_dir(folder).into_iter().flatten().flatten();
        entries.filter_map(|entry| Some((entry.path(), entry.metadata().ok()?)))
    };
    let below = || entries().filter(|(_, found)| found.is_dir()).find_map(|(path, _)| file_with_data(&path));
    entries().find(|(_, found)| found.is_file() && found.len() > 0).map(|(path, _)| path).or_else(below)
}
