//! Notices at once if another program deletes the data directory under a running server (`rm -rf`).
//! It saves `pg_control` and `PG_VERSION` beside the directory, logs the deletion, and leaves a
//! mark.

use std::fs::File;
use std::mem::MaybeUninit;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use matriarch_os::{CRITICAL, async_fd};
use matriarch_postgres::process::Postmaster;
use matriarch_postgres::unfinished::{UnfinishedMark, UnfinishedWork};
use matriarch_postgres::{Paths, files, run_blocking};
use rustix::fs::inotify;
use rustix::fs::inotify::{CreateFlags, Reader, WatchFlags};
use tokio::io::unix::AsyncFd;
use tokio::sync::watch;
use tokio::task::JoinSet;

/// Files that every data directory has. Postgres overwrites them in place and never removes them.
const FILES: [&str; 2] = ["PG_VERSION", "global/pg_control"];
/// Upper limit for the size of these files, in bytes.
const MAX_FILE_SIZE: usize = 64 << 10;

/// The server whose files are watched.
#[derive(Debug, Clone, Default)]
struct WatchedServer {
    postmaster: Option<Arc<Postmaster>>,
    primary: bool,
}

/// Watches one data directory until it is dropped.
#[derive(Debug)]
pub struct DeletionWatch {
    server: watch::Sender<WatchedServer>,
    deleted: watch::Receiver<u64>,
    _watch: JoinSet<()>,
}

impl DeletionWatch {
    /// Starts the watch task. It watches no server yet.
    pub fn new(paths: &Paths) -> Self {
        let (server, receiver) = watch::channel(WatchedServer::default());
        let (notify, notified) = watch::channel(0);
        let mut task = JoinSet::new();
        task.spawn(watch_files(paths.clone(), receiver, notify));
        Self { server, deleted: notified, _watch: task }
    }

    /// Watches the files of this server from now on. If `primary` is `None`, the last known role
    /// stays.
    pub fn watch(&self, postmaster: Option<Arc<Postmaster>>, primary: Option<bool>) {
        self.server.send_if_modified(|server| {
            let same = match (&server.postmaster, &postmaster) {
                (Some(one), Some(other)) => Arc::ptr_eq(one, other),
                (one, other) => one.is_none() && other.is_none(),
            };
            server.primary = primary.unwrap_or(same && server.primary);
            server.postmaster = postmaster;
            !same
        });
    }

    /// Returns after a file was deleted or the directory was repaired since the last call.
    pub async fn deleted(&mut self) {
        if self.deleted.changed().await.is_err() {
            // The task ended with its runtime.
            std::future::pending::<()>().await;
        }
    }
}

async fn watch_files(paths: Paths, mut server: watch::Receiver<WatchedServer>, notify: watch::Sender<u64>) {
    // Keep the deleted files open until another server runs on a complete directory.
    let mut open_files = None;
    loop {
        let postmaster = server.borrow_and_update().postmaster.clone();
        if let Some(postmaster) = postmaster {
            match WatchedFiles::start(&paths).await {
                Ok((watched, was_marked)) => {
                    if let Some(deleted) = open_files.take() {
                        WatchedFiles::close(deleted);
                    }
                    if was_marked {
                        notify.send_modify(|times| *times += 1);
                    }
                    let what = tokio::select! {
                        biased;
                        // Ignore the deletion if the server has stopped: matriarch stops it before
                        // it moves the directory.
                        () = postmaster.exited() => None,
                        what = watched.wait_for_deletion() => Some(what),
                    };
                    if let Some(what) = what {
                        let primary = server.borrow().primary;
                        report_deletion(&paths, &watched, what, primary).await;
                        open_files = Some(watched);
                        notify.send_modify(|times| *times += 1);
                    } else {
                        watched.close();
                    }
                }
                Err(error) => tracing::warn!(
                    "the files of {} are not watched, so their removal is noticed late: {error}",
                    paths.data_dir.display()
                ),
            }
        }
        if server.changed().await.is_err() {
            return;
        }
    }
}

/// The watched files, held open, and their inotify events.
#[derive(Debug)]
struct WatchedFiles {
    paths: [PathBuf; 2],
    open: Arc<[File; 2]>,
    events: AsyncFd<OwnedFd>,
}

impl WatchedFiles {
    /// Starts the watch. Also returns true if the directory was marked as deleted and is complete
    /// again.
    async fn start(paths: &Paths) -> io::Result<(Self, bool)> {
        let (own_paths, data_dir) = (paths.clone(), paths.data_dir.clone());
        let files = FILES.map(|name| data_dir.join(name));
        let file_paths = files.clone();
        // This may hang on a broken disk. It runs outside of the event loop, so nothing else is
        // blocked.
        let (open, events, was_marked) = run_blocking(move || {
            let [version, control] = &file_paths;
            let open = [File::open(version)?, File::open(control)?];
            let events = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
            for file in &file_paths {
                // `ATTRIB` also reports a deleted file that is still open, because its link count
                // changes.
                inotify::add_watch(&events, file, WatchFlags::ATTRIB | WatchFlags::MOVE_SELF)?;
            }
            inotify::add_watch(&events, &data_dir, WatchFlags::MOVE_SELF)?;
            let was_marked =
                first_missing_file(&file_paths).is_none() && UnfinishedWork::Vanished.clear(&own_paths)?;
            Ok((open, events, was_marked))
        })
        .await?;
        Ok((Self { paths: files, open: Arc::new(open), events: async_fd::register(events)? }, was_marked))
    }

    /// Ends the watch in another thread. Linux needs 7 to 18 ms to close an inotify instance, and the main loop has
    /// urgent work when the server has just ended.
    fn close(self) {
        drop(tokio::task::spawn_blocking(move || drop(self)));
    }

    /// Waits until a file is missing, and returns its name.
    async fn wait_for_deletion(&self) -> &'static str {
        loop {
            let file_paths = self.paths.clone();
            if let Ok(Some(what)) = run_blocking(move || Ok(first_missing_file(&file_paths))).await {
                return what;
            }
            let Ok(mut ready) = self.events.readable().await else {
                return std::future::pending().await;
            };
            let mut buffer = [MaybeUninit::uninit(); 1024];
            let mut reader = Reader::new(self.events.get_ref(), &mut buffer);
            while reader.next().is_ok() {}
            ready.clear_ready();
        }
    }
}

/// Returns the first missing file. A file that cannot be examined does not count as missing.
fn first_missing_file(paths: &[PathBuf; 2]) -> Option<&'static str> {
    let gone = |path: &PathBuf| {
        fs::symlink_metadata(path).is_err_and(|error| error.kind() == io::ErrorKind::NotFound)
    };
    paths.iter().zip(FILES).find(|(path, _)| gone(path)).map(|(_, name)| name)
}

/// Saves the open files, marks the directory if the server is a primary, and logs an error.
async fn report_deletion(paths: &Paths, watched: &WatchedFiles, what: &'static str, primary: bool) {
    let (own_paths, open) = (paths.clone(), Arc::clone(&watched.open));
    let saved = run_blocking(move || save_open_files(&own_paths, &open, what, primary)).await;
    let saved = match saved {
        Ok(()) => format!(
            "{} and pg_control were saved beside it ({}-*)",
            FILES[0],
            paths.beside(".vanished").display()
        ),
        Err(error) => format!("its open files could not be saved: {error}"),
    };
    let role = if primary { "primary" } else { "replica" };
    tracing::error!(
        target: CRITICAL,
        "{what} was removed from {} while Postgres runs on it as the {role}: something deletes this data directory. Find out what it is, and \
         stop it. {saved}",
        paths.data_dir.display()
    );
}

fn save_open_files(paths: &Paths, open: &[File; 2], what: &str, primary: bool) -> io::Result<()> {
    if primary {
        let mark = UnfinishedMark { what: what.to_owned(), ..UnfinishedMark::default() };
        UnfinishedWork::Vanished.mark(paths, &mark)?;
    }
    for (file, name) in open.iter().zip(["PG_VERSION", "pg_control"]) {
        let mut bytes = vec![0; MAX_FILE_SIZE];
        let length = file.read_at(&mut bytes, 0)?;
        bytes.truncate(length);
        files::write(&paths.beside(&format!(".vanished-{name}")), &bytes, 0o600)?;
    }
    Ok(())
}
