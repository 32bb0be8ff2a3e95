//! Paths of the programs, files and directories of the local Postgres: also of tablespaces and
//! WAL that lie elsewhere, and of files that only a running server needs.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::fs::DirEntry;
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{Access, access};

use crate::files::{remove, write};

/// The default directories of the Unix socket: that of the distributions, and that of Postgres.
pub const DEFAULT_SOCKET_DIRS: [&str; 2] = ["/var/run/postgresql", "/tmp"];

/// All paths of one instance.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Paths {
    /// `postgresql.data_dir`: absolute, without a trailing slash.
    pub data_dir: PathBuf,
    /// The WAL directory, if the link `pg_wal` is outdated because the directory was moved to the
    /// quarantine.
    pub wal_dir: Option<PathBuf>,
    /// `postgresql.bin_dir`. If it is not set, programs are found in `PATH`.
    pub bin_dir: Option<PathBuf>,
    /// `postgresql.bin_name`: original name of a program → name to use (P132).
    pub bin_names: BTreeMap<String, String>,
    /// `postgresql.config_dir`. If it is not set, the data directory is used (P131).
    pub config_dir: Option<PathBuf>,
    /// `postgresql.config_base_name`, by default `postgresql`.
    pub config_base_name: String,
    /// `postgresql.pgpass`: the password file for Postgres programs (P133).
    pub pgpass: PathBuf,
    /// The file for the server's standard output and error.
    pub log: PathBuf,
}

impl Paths {
    /// Returns the default paths for a data directory. All other files are beside it.
    pub fn new(data_dir: impl Into<PathBuf>) -> Self {
        // This removes a trailing slash. Otherwise the other files would be in the directory.
        let data_dir: PathBuf = data_dir.into().components().collect();
        Self {
            wal_dir: None,
            bin_dir: None,
            bin_names: BTreeMap::new(),
            config_dir: None,
            config_base_name: "postgresql".to_owned(),
            pgpass: beside(&data_dir, ".pgpass"),
            log: beside(&data_dir, ".log"),
            data_dir,
        }
    }

    /// Returns the WAL directory.
    pub fn wal(&self) -> PathBuf {
        self.wal_dir.clone().unwrap_or_else(|| self.data_dir.join("pg_wal"))
    }

    /// Returns the path of a Postgres program, such as `pg_rewind`.
    pub fn program(&self, name: &str) -> PathBuf {
        let name = self.bin_names.get(name).map_or(name, String::as_str);
        match &self.bin_dir {
            Some(dir) => dir.join(name),
            None => {
                let path = std::env::var_os("PATH").unwrap_or_default();
                beside_server(name, self.server_name(), &path).unwrap_or_else(|| PathBuf::from(name))
            }
        }
    }

    /// Returns the directory of the programs. `None` if `PATH` has no server.
    pub fn program_dir(&self) -> Option<PathBuf> {
        self.bin_dir.clone().or_else(|| {
            let path = std::env::var_os("PATH")?;
            let server = std::env::split_paths(&path)
                .find_map(|dir| dir.join(self.server_name()).canonicalize().ok())?;
            server.parent().map(Path::to_owned)
        })
    }

    /// Returns the file name by which server processes are recognised.
    pub fn server_name(&self) -> &str {
        self.bin_names.get("postgres").map_or("postgres", String::as_str)
    }

    /// Returns the directory of the configuration files.
    pub fn config_dir(&self) -> &Path {
        self.config_dir.as_deref().unwrap_or(&self.data_dir)
    }

    /// Returns the main configuration file of the server.
    pub fn conf(&self) -> PathBuf {
        self.config_dir().join(format!("{}.conf", self.config_base_name))
    }

    /// Returns the first arguments of the server. They override the data directory in configuration
    /// files.
    pub fn server_arguments(&self, conf: &Path) -> [OsString; 4] {
        let option = |name: &str, path: &Path| {
            let mut option = OsString::from(format!("--{name}="));
            option.push(path);
            option
        };
        [
            "-D".into(),
            self.data_dir.clone().into(),
            option("config-file", conf),
            option("data-directory", &self.data_dir),
        ]
    }

    /// Returns the original configuration file, from before the server was managed (P144).
    pub fn base_conf(&self) -> PathBuf {
        self.config_dir().join(self.base_conf_name())
    }

    /// Returns the name under which `base_conf` is included.
    pub fn base_conf_name(&self) -> String {
        format!("{}.base.conf", self.config_base_name)
    }

    /// `pg_hba.conf`.
    pub fn hba(&self) -> PathBuf {
        self.config_dir().join("pg_hba.conf")
    }

    /// Returns the file that replaces `pg_hba.conf` while clients are kept out.
    pub fn closed_hba(&self) -> PathBuf {
        self.beside(CLOSED_HBA)
    }

    /// `pg_ident.conf`.
    pub fn ident(&self) -> PathBuf {
        self.config_dir().join("pg_ident.conf")
    }

    /// Returns the PID file of the server.
    pub fn pid_file(&self) -> PathBuf {
        self.data_dir.join("postmaster.pid")
    }

    /// Returns the file that makes the server start as a standby (PostgreSQL 12 and later).
    pub fn standby_signal(&self) -> PathBuf {
        self.data_dir.join("standby.signal")
    }

    /// Returns the file with which a backup tool starts recovery from the archive.
    pub fn recovery_signal(&self) -> PathBuf {
        self.data_dir.join("recovery.signal")
    }

    /// While this file exists, the `restore_command` of a standby fails at once.
    pub fn skip_archive(&self) -> PathBuf {
        self.beside(".skip-archive")
    }

    /// Returns a path beside the data directory: its name with `suffix` appended.
    pub fn beside(&self, suffix: &str) -> PathBuf {
        beside(&self.data_dir, suffix)
    }

    /// Returns the file of this server with this name in shared memory, where no disk can hang.
    pub fn in_shared_memory(&self, name: &str) -> PathBuf {
        format!("/dev/shm/matriarch.{name}{}", self.data_dir.to_string_lossy().replace('/', "%")).into()
    }

    /// Returns the file in which the daemon renews the read lease.
    pub fn read_lease_file(&self) -> PathBuf {
        self.in_shared_memory("reads")
    }
}

/// Suffix of the restricted `pg_hba.conf`. It shows that a running server keeps clients out.
pub const CLOSED_HBA: &str = ".closed-hba";

/// Returns a path beside this one: its name with `suffix` appended.
pub fn beside(dir: &Path, suffix: &str) -> PathBuf {
    let mut name = OsString::from(dir);
    name.push(suffix);
    PathBuf::from(name)
}

/// Creates missing directories. Those in `/tmp` or `/run` are deleted by a reboot. If one cannot be
/// created, the server reports that when it starts.
pub fn make(paths: &Paths, parameters: &BTreeMap<String, String>) {
    if !paths.data_dir.is_dir() {
        // The disk with the data directory may not be mounted. Do not create anything there.
        return;
    }
    for (key, place) in needed(paths, parameters) {
        if let Err(error) = fs::create_dir_all(&place) {
            tracing::warn!(%error, "{key}: {} cannot be created", place.display());
        }
    }
}

/// Returns which directories cannot be used on this host, and what the operator can do.
pub fn obstacles(paths: &Paths, parameters: &BTreeMap<String, String>) -> Vec<String> {
    needed(paths, parameters).iter().filter_map(|(key, place)| obstacle(key, place)).collect()
}

/// Returns why this user cannot use or create the directory of a setting, or `None`.
pub fn obstacle(key: &str, place: &Path) -> Option<String> {
    let existing = place.ancestors().find(|above| fs::symlink_metadata(above).is_ok())?;
    let advice =
        "create the directory, owned by the user that runs matriarch and Postgres, or choose another one";
    if !existing.is_dir() {
        return Some(format!("{key}: {} is not a directory: {advice}", existing.display()));
    }
    let error = access(existing, Access::WRITE_OK | Access::EXEC_OK).err()?;
    Some(match existing == place {
        true => format!("{key}: {} cannot be written to ({error}): {advice}", place.display()),
        false => {
            format!("{key}: {} does not exist and cannot be created ({error}): {advice}", place.display())
        }
    })
}

/// Returns the directories, each with its setting.
fn needed(paths: &Paths, parameters: &BTreeMap<String, String>) -> Vec<(&'static str, PathBuf)> {
    let value = |name| parameters.get(name).map(String::as_str).unwrap_or_default();
    let logs = matches!(value("logging_collector"), "on" | "true" | "yes" | "1");
    let named = ["unix_socket_directories", "stats_temp_directory", "log_directory"];
    let mut needed = Vec::from_iter(paths.config_dir.clone().map(|place| ("postgresql.config_dir", place)));
    for name in named.into_iter().filter(|name| logs || *name != "log_directory") {
        // A name that begins with `@` is an abstract socket, not a file.
        let places = value(name).split(',').map(str::trim);
        let places = places.filter(|place| !place.is_empty() && !place.starts_with('@'));
        needed.extend(places.map(|place| (name, paths.data_dir.join(place))));
    }
    needed
}

/// Returns the configuration file of the last server, if it is in another directory, as on Debian.
pub fn settings_elsewhere(paths: &Paths) -> Option<PathBuf> {
    let line = fs::read_to_string(paths.data_dir.join("postmaster.opts")).ok()?;
    let (_, file) = line.split_once("config_file=").or_else(|| line.split_once("config-file="))?;
    let file = PathBuf::from(file.split('"').next()?);
    (file.parent() != Some(paths.config_dir()) && file.exists()).then_some(file)
}

/// Maximum size of a lock or PID file, in bytes.
const MAX_LOCK_FILE_SIZE: u64 = 1024;

/// Parameters that contain paths, which may be in the data directory.
const PLACES: [&str; 13] = [
    "log_directory",
    "unix_socket_directories",
    "stats_temp_directory",
    "external_pid_file",
    "hba_file",
    "ident_file",
    "krb_server_keyfile",
    "ssl_ca_file",
    "ssl_cert_file",
    "ssl_crl_dir",
    "ssl_crl_file",
    "ssl_dh_params_file",
    "ssl_key_file",
];

/// Returns true for a socket, a named pipe, or a small lock or PID file.
pub fn is_runtime_file(entry: &DirEntry) -> bool {
    let Ok(kind) = entry.file_type() else { return false };
    let name = entry.file_name();
    let names_process = [".lock", ".pid"].iter().any(|end| name.to_string_lossy().ends_with(end));
    kind.is_socket() || kind.is_fifo() || (kind.is_file() && names_process && holds_number(&entry.path()))
}

/// Returns the data directory and its folders that do not belong to Postgres. Sockets may be there.
fn folders(data_dir: &Path) -> Vec<PathBuf> {
    let is_postgres = |name: &str| name.starts_with("pg") || matches!(name, "base" | "global");
    let mut folders = vec![data_dir.to_owned()];
    for entry in fs::read_dir(data_dir).into_iter().flatten().flatten() {
        let is_folder = entry.file_type().is_ok_and(|kind| kind.is_dir());
        if is_folder && !is_postgres(&entry.file_name().to_string_lossy()) {
            folders.push(entry.path());
        }
    }
    folders
}

/// Returns a socket or named pipe in the data directory, if there is one.
pub fn special_file(data_dir: &Path) -> Option<String> {
    let is_special =
        |entry: &DirEntry| entry.file_type().is_ok_and(|kind| kind.is_socket() || kind.is_fifo());
    folders(data_dir).iter().find_map(|folder| {
        let found = fs::read_dir(folder).ok()?.flatten().find(is_special)?.path();
        Some(found.strip_prefix(data_dir).ok()?.display().to_string())
    })
}

/// Removes lock files of Postgres sockets that do not exist. A clone or a rewind copies them from
/// another server. Here their PID may belong to another process, and Postgres would refuse to
/// start.
pub fn remove_stale_locks(data_dir: &Path) -> io::Result<()> {
    for folder in folders(data_dir) {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let name = entry.file_name();
            let Some(socket) = name.to_str().and_then(|name| name.strip_suffix(".lock")) else { continue };
            let found = fs::symlink_metadata(entry.path().with_file_name(socket));
            if socket.starts_with(".s.PGSQL.") && !found.is_ok_and(|found| found.file_type().is_socket()) {
                remove(&entry.path())?;
            }
        }
    }
    Ok(())
}

/// Returns true if the file is empty or its first line is a number.
fn holds_number(path: &Path) -> bool {
    let is_short = fs::metadata(path).is_ok_and(|found| found.len() <= MAX_LOCK_FILE_SIZE);
    let text = if is_short { fs::read_to_string(path).ok() } else { None };
    text.is_some_and(|text| text.lines().next().is_none_or(|line| line.trim().parse::<i64>().is_ok()))
}

/// Returns the names in the data directory that the server's parameters use, such as that of
/// `log_directory`.
pub fn names_in_parameters(data_dir: &Path, parameters: &BTreeMap<String, String>) -> Vec<OsString> {
    let values = PLACES.iter().filter_map(|name| parameters.get(*name)).flat_map(|value| value.split(','));
    let paths = values.map(|value| data_dir.join(value.trim().trim_matches('"')));
    let tops = paths.filter_map(|path| {
        let mut within = path.strip_prefix(data_dir).ok()?.components();
        within.find_map(|part| match part {
            Component::Normal(name) => Some(name.to_owned()),
            _ => None,
        })
    });
    tops.collect()
}

/// Returns directories outside of the data directory to which it links: tablespaces and `pg_wal`.
pub fn outside_links(data_dir: &Path) -> io::Result<Vec<PathBuf>> {
    let targets = links(data_dir)?.into_iter().map(|(_, target)| target);
    Ok(targets.filter(|target| target.is_dir()).collect())
}

/// Returns links that lead out of the data directory, with their targets, even if the targets do
/// not exist.
pub fn links(data_dir: &Path) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let mut links = vec![data_dir.join("pg_wal")];
    match fs::read_dir(data_dir.join("pg_tblspc")) {
        Ok(entries) => {
            for entry in entries {
                links.push(entry?.path());
            }
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => return Err(error),
    }
    let mut targets = Vec::new();
    for link in links {
        if fs::symlink_metadata(&link).is_ok_and(|meta| meta.is_symlink()) {
            let target = fs::read_link(&link)?;
            if target.is_absolute() && !target.starts_with(data_dir) {
                targets.push((link, target));
            }
        }
    }
    Ok(targets)
}

/// Suffix of the note beside a tablespace or WAL directory. It lists the data directories that use it.
pub const NOTE: &str = ".used-by";

/// Returns the data directories that use this place or have used it.
pub fn data_dirs_using(place: &Path) -> Vec<PathBuf> {
    let text = fs::read_to_string(beside(place, NOTE)).unwrap_or_default();
    text.lines().map(PathBuf::from).collect()
}

/// Writes the notes for a data directory. Without a note, remaining files are reported instead of
/// moved.
pub fn note_places(paths: &Paths) {
    for place in outside_links(&paths.data_dir).unwrap_or_default() {
        let mut users = data_dirs_using(&place);
        if users.contains(&paths.data_dir) {
            continue;
        }
        users.push(paths.data_dir.clone());
        let text: String = users.iter().map(|user| format!("{}\n", user.display())).collect();
        if let Err(error) = write(&beside(&place, NOTE), text.as_bytes(), 0o600) {
            tracing::debug!(%error, "no note is written beside {}", place.display());
        }
    }
}

/// Returns a program beside the real file of the server, if `path` (the value of `PATH`) has only the
/// server. Distributions link only some programs into `PATH`, and Patroni needs fewer of them.
fn beside_server(name: &str, server: &str, path: &std::ffi::OsStr) -> Option<PathBuf> {
    let find = |name: &str| std::env::split_paths(path).map(|dir| dir.join(name)).find(|file| file.is_file());
    if find(name).is_some() {
        return None;
    }
    Some(find(server)?.canonicalize().ok()?.with_file_name(name)).filter(|file| file.is_file())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn siblings_are_beside_the_directory_even_with_a_trailing_slash() {
        assert_eq!(Paths::new("/srv/pg/").beside(".quarantine"), Path::new("/srv/pg.quarantine"));
    }

    /// P131, P132.
    #[test]
    fn a_program_that_is_not_in_the_path_is_found_beside_the_server() {
        let dir = tempfile::tempdir().unwrap();
        let (real, linked) = (dir.path().canonicalize().unwrap().join("real"), dir.path().join("linked"));
        [&real, &linked].iter().for_each(|dir| fs::create_dir(dir).unwrap());
        for name in ["postgres", "initdb", "pg_verifybackup"] {
            fs::write(real.join(name), "").unwrap();
        }
        for name in ["postgres", "initdb"] {
            std::os::unix::fs::symlink(real.join(name), linked.join(name)).unwrap();
        }
        let found = |name: &str| beside_server(name, "postgres", linked.as_os_str());
        assert_eq!(found("pg_verifybackup"), Some(real.join("pg_verifybackup")));
        assert_eq!([found("initdb"), found("pg_other")], [None, None]);
    }

    #[test]
    fn programs_and_files_have_their_configured_places() {
        let mut paths = Paths::new("/srv/pg");
        paths.bin_dir = Some("/opt/bin".into());
        paths.bin_names.insert("postgres".into(), "postgres15".into());
        paths.config_dir = Some("/etc/pg".into());
        paths.config_base_name = "main".into();
        assert_eq!(paths.program("postgres"), Path::new("/opt/bin/postgres15"));
        assert_eq!(paths.program("initdb"), Path::new("/opt/bin/initdb"));
        assert_eq!(paths.conf(), Path::new("/etc/pg/main.conf"));
        assert_eq!(paths.base_conf(), Path::new("/etc/pg/main.base.conf"));
    }
}

#[cfg(test)]
mod directories_tests {
    use super::*;

    #[test]
    fn settings_that_debian_keeps_elsewhere_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let (data, etc) = (dir.path().join("data"), dir.path().join("etc"));
        [&data, &etc].into_iter().for_each(|folder| fs::create_dir(folder).unwrap());
        let told = |file: &std::path::Path| {
            let line = format!("/usr/bin/postgres \"-D\" \"x\" \"-c\" \"config_file={}\"\n", file.display());
            fs::write(data.join("postmaster.opts"), line).unwrap();
            settings_elsewhere(&Paths::new(&data))
        };
        let there = etc.join("postgresql.conf");
        assert_eq!(told(&there), None);
        fs::write(&there, "shared_buffers = 8GB").unwrap();
        assert_eq!(told(&there), Some(there));
        assert_eq!(told(&data.join("postgresql.conf")), None);
    }

    #[test]
    fn what_the_parameters_name_is_made() {
        let dir = tempfile::tempdir().unwrap();
        let (data, sockets) = (dir.path().join("data"), dir.path().join("run/pg"));
        let list = format!("{}, @abstract, relative", sockets.display());
        let parameters = BTreeMap::from([("unix_socket_directories".to_owned(), list)]);
        make(&Paths::new(&data), &parameters);
        assert!(!data.exists(), "the disk may be away");
        fs::create_dir(&data).unwrap();
        make(&Paths::new(&data), &parameters);
        assert!(sockets.is_dir() && data.join("relative").is_dir());
        assert!(!data.join("@abstract").exists());
    }

    /// The directory is missing, or a file is at its path.
    #[test]
    fn what_is_missing_is_made_and_what_cannot_be_used_is_told_with_its_setting() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("data")).unwrap();
        let paths = Paths { config_dir: Some(at("etc/17/main")), ..Paths::new(at("data")) };
        let with = |name: &str, value: PathBuf| {
            let value = value.display().to_string();
            BTreeMap::from([("logging_collector".to_owned(), "on".to_owned()), (name.to_owned(), value)])
        };
        let messages = with("log_directory", at("messages/17"));
        assert_eq!(obstacles(&paths, &messages), Vec::<String>::new());
        make(&paths, &messages);
        assert!(at("etc/17/main").is_dir() && at("messages/17").is_dir());
        fs::write(at("file"), "").unwrap();
        for (name, place) in [("log_directory", at("file/log")), ("unix_socket_directories", at("file"))] {
            let told = obstacles(&paths, &with(name, place));
            assert!(told.len() == 1 && told[0].starts_with(&format!("{name}: /")), "{told:?}");
        }
    }
}

#[cfg(test)]
mod runtime_files_tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn sockets_pipes_and_their_locks_are_told_from_data() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let _listening = [".s.PGSQL.5432", ".s.pgagroal.2345"].map(|name| UnixListener::bind(at(name)));
        let mode = rustix::fs::Mode::from_raw_mode(0o600);
        rustix::fs::mkfifoat(rustix::fs::CWD, at("pipe"), mode).unwrap();
        fs::write(at(".s.PGSQL.5432.lock"), "4711\n/data\n1760000000\n5432\n").unwrap();
        fs::write(at("pgagroal.5432.pid"), "4712").unwrap();
        for data in ["letter", "rows.lock", "large.pid"] {
            fs::write(at(data), "dear".repeat(if data == "large.pid" { 1000 } else { 1 })).unwrap();
        }
        fs::create_dir(at("folder.lock")).unwrap();
        let entries = fs::read_dir(dir.path()).unwrap().map(Result::unwrap);
        assert!(special_file(dir.path()).is_some_and(|name| name.starts_with(".s.") || name == "pipe"));
        let mut data: Vec<_> =
            entries.filter(|entry| !is_runtime_file(entry)).map(|entry| entry.file_name()).collect();
        data.sort();
        assert_eq!(data, ["folder.lock", "large.pid", "letter", "rows.lock"]);
    }

    /// A copied lock file contains a PID of the source host.
    #[test]
    fn only_locks_without_a_socket_go_before_a_start() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir(at("run")).unwrap();
        let _listening = UnixListener::bind(at(".s.PGSQL.5432")).unwrap();
        // `pg_rewind` leaves an empty file here.
        fs::write(at("run/.s.PGSQL.5434"), "").unwrap();
        let locks = [".s.PGSQL.5432.lock", ".s.PGSQL.5433.lock", "run/.s.PGSQL.5434.lock", "rows.lock"];
        locks.iter().for_each(|name| fs::write(at(name), "1\n/data\n").unwrap());
        remove_stale_locks(dir.path()).unwrap();
        assert_eq!(locks.map(|name| at(name).exists()), [true, false, false, true]);
    }

    #[test]
    fn places_that_the_parameters_name_are_found() {
        let parameters = [
            ("log_directory", "/srv/pg/messages/today"),
            ("unix_socket_directories", "/tmp, ., run, @abstract"),
            ("external_pid_file", "./server"),
            ("archive_command", "cp %p keep/%f"),
            ("ssl_key_file", "/etc/ssl/key"),
        ];
        let parameters = parameters.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let found = names_in_parameters(Path::new("/srv/pg"), &BTreeMap::from(parameters));
        assert_eq!(found, ["messages", "run", "@abstract", "server"]);
    }
}
