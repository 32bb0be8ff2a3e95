//! Remembers on the host's own disk that it has been a member. A host that boots without its data volume has lost the
//! embedded store too, and would found an empty cluster at the addresses of the real one.

use std::env;
use std::path::{Path, PathBuf};

use matriarch_config::BootstrapMethod;
use matriarch_core::{DataDirState, Observation};
use matriarch_dcs::Initialize;
use matriarch_member::settings::Settings;
use matriarch_postgres::{files, run_blocking};
use serde::{Deserialize, Serialize};
use tokio::task::JoinSet;

/// The file in the service's `StateDirectory`.
const FILE: &str = "cluster";

/// What would found the cluster again. With other values, the operator has asked for a new one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Membership {
    scope: String,
    /// The command of `bootstrap.method`. `None` for `initdb`.
    method: Option<String>,
}

impl Membership {
    fn of(settings: &Settings) -> Self {
        let method = match &settings.node.bootstrap.method {
            BootstrapMethod::Initdb => None,
            BootstrapMethod::Custom(method) => Some(method.command.clone()),
        };
        Self { scope: settings.node.scope.clone(), method }
    }
}

/// The file, if systemd runs this daemon.
#[derive(Debug, Default)]
pub struct FormerCluster {
    file: Option<PathBuf>,
    /// True if the file names this cluster, or cannot be read.
    was_member: bool,
    writing: JoinSet<()>,
}

impl FormerCluster {
    /// Reads the file.
    pub fn load(settings: &Settings) -> Self {
        let Some(file) = env::var_os("STATE_DIRECTORY").map(|directory| Path::new(&directory).join(FILE))
        else {
            return Self::default();
        };
        let was_member = match std::fs::read(&file) {
            Ok(text) => serde_json::from_slice(&text)
                .map_or(true, |known: Membership| known == Membership::of(settings)),
            Err(error) => error.kind() != std::io::ErrorKind::NotFound,
        };
        Self { file: Some(file), was_member, writing: JoinSet::new() }
    }

    /// Returns the path of the file, if it keeps this host from founding a cluster.
    pub fn obstacle(&self) -> Option<String> {
        self.file.as_ref().filter(|_| self.was_member).map(|file| file.display().to_string())
    }

    /// Writes the file once this host has the data of the cluster.
    pub fn note(&mut self, seen: &Observation, settings: &Settings) {
        let (DataDirState::Present(control), Some(file)) = (&seen.storage.data, self.file.clone()) else {
            return;
        };
        if self.was_member || seen.view().initialize != Initialize::Done(control.system_id) {
            return;
        }
        self.was_member = true;
        let membership = Membership::of(settings);
        self.writing.spawn(async move {
            let write = move || files::write(&file, &serde_json::to_vec(&membership)?, 0o600);
            if let Err(error) = run_blocking(write).await {
                tracing::warn!("without its data volume, this host could create an empty cluster: {error}");
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sample_of_its_format_is_read() {
        let sample = include_str!("../../../../chaos/tests/formats/0.2.0/former-cluster.json");
        let read: Membership = serde_json::from_str(sample).unwrap();
        assert_eq!(read, Membership { scope: "main".to_owned(), method: None });
    }
}
