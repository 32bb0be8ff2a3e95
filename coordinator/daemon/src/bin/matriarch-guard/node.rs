//! Reads the guarded nodes of this host and the paths to protect. The role of a node comes only
//! from its daemon.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use crate::paths::InstallRoot;

/// One guarded node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct GuardedNode {
    /// Name of the cluster.
    pub scope: String,
    /// Name of the member.
    pub name: String,
    /// `HOST:PORT` of the daemon's REST API on this host.
    pub rest: String,
    /// The REST API uses HTTPS.
    pub https: bool,
    /// It answers only clients with a certificate, and the prompt has none.
    #[serde(default)]
    pub closed: bool,
    /// `postgresql.data_dir`.
    pub data_dir: PathBuf,
    /// `matriarch.quarantine_dir`.
    pub quarantine: PathBuf,
}

/// A protected path.
#[derive(Debug, Clone)]
pub struct ProtectedPath {
    /// The path.
    pub path: PathBuf,
    /// Description of the path.
    pub what: &'static str,
    /// The command to use instead of removing the path.
    pub instead: String,
}

impl GuardedNode {
    /// Reads the configuration of a node.
    ///
    /// # Errors
    /// All problems of the configuration.
    pub fn of(config: &Path) -> anyhow::Result<Self> {
        let loaded = matriarch_config::load(Some(config), matriarch_config::process_environment());
        let node = loaded.map_err(|problems| anyhow::anyhow!("{problems}"))?.node;
        let listen = &node.restapi.listen;
        let host = if listen.is_any() { "127.0.0.1" } else { listen.host.as_str() };
        let host = if host.contains(':') { format!("[{host}]") } else { host.to_owned() };
        let absolute = |path: &Path| std::path::absolute(path).with_context(|| path.display().to_string());
        Ok(Self {
            scope: node.scope.clone(),
            name: node.name.as_str().to_owned(),
            rest: format!("{host}:{}", listen.port),
            https: node.restapi.certfile.is_some(),
            closed: node.restapi.verify_client == matriarch_config::VerifyClient::Required,
            data_dir: absolute(&node.postgresql.data_dir)?,
            quarantine: absolute(&node.matriarch.quarantine_dir)?,
        })
    }

    /// Name of the node's file.
    pub fn file(&self) -> String {
        let sanitize = |text: &str| text.replace(|c: char| !c.is_ascii_alphanumeric() && c != '-', "_");
        format!("{}.{}.json", sanitize(&self.scope), sanitize(&self.name))
    }

    /// All protected paths of the node, including the current targets of links.
    pub fn protected_paths(&self) -> Vec<ProtectedPath> {
        let reinit = format!("matriarchctl reinit {} {}", self.scope, self.name);
        let mut protected = Vec::new();
        let mut protect = |path: &Path, what: &'static str, instead: &str| {
            let real = path.canonicalize().ok().filter(|real| real != path);
            for path in [Some(path.to_owned()), real].into_iter().flatten() {
                protected.push(ProtectedPath { path, what, instead: instead.to_owned() });
            }
        };
        protect(&self.data_dir, "the data directory", &reinit);
        protect(&self.quarantine, "the quarantine", "matriarchctl quarantine");
        for tablespace in links(&self.data_dir.join("pg_tblspc")) {
            protect(&tablespace, "a tablespace", &reinit);
        }
        if let Ok(wal) = fs::read_link(self.data_dir.join("pg_wal")) {
            protect(&self.data_dir.join(wal), "the WAL", &reinit);
        }
        protected
    }
}

fn links(folder: &Path) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(folder) else { return Vec::new() };
    entries.flatten().filter_map(|entry| fs::read_link(entry.path()).ok()).map(|to| folder.join(to)).collect()
}

/// All guarded nodes, and the files that cannot be read.
pub fn all(place: &InstallRoot) -> (Vec<GuardedNode>, Vec<PathBuf>) {
    let (mut nodes, mut broken) = (Vec::new(), Vec::new());
    let entries = match fs::read_dir(place.nodes()) {
        Ok(entries) => entries,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return (nodes, broken),
        Err(_) => return (nodes, vec![place.nodes()]),
    };
    let mut files: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    files.retain(|path| path.extension().is_some_and(|is| is == "json"));
    files.sort();
    for file in files {
        let read = fs::read(&file).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok());
        match read {
            Some(node) => nodes.push(node),
            None => broken.push(file),
        }
    }
    (nodes, broken)
}
