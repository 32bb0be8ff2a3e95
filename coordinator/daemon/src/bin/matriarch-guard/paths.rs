//! The paths of the guard's files, below one root directory.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

/// A comment in each script that the guard writes. Files without it are not changed.
pub const MARK: &str = "# Written by matriarch guard install";
/// The tools that the guard replaces.
pub const TOOLS: [&str; 2] = ["rm", "mv"];

/// The root directory of the installation: `/`, or another directory for packages and tests.
#[derive(Debug, Clone)]
pub struct InstallRoot {
    /// The root directory.
    pub root: PathBuf,
}

impl InstallRoot {
    /// Takes `--root DIR` from the start or the end of the arguments.
    ///
    /// # Errors
    /// If the directory is missing or does not exist.
    pub fn taken_from(arguments: &mut Vec<OsString>) -> anyhow::Result<Self> {
        let last = arguments.len().saturating_sub(2);
        let is_root =
            |at: usize| arguments.get(at).is_some_and(|word| word == "--root" || word == "--prefix");
        let at = [0, last].into_iter().find(|at| is_root(*at));
        let Some(at) = at else { return Ok(Self { root: PathBuf::from("/") }) };
        arguments.remove(at);
        let given = (at < arguments.len()).then(|| PathBuf::from(arguments.remove(at)));
        let given = given.context("--root needs a directory")?;
        let root = given.canonicalize().with_context(|| format!("--root {}", given.display()))?;
        Ok(Self { root })
    }

    /// Directory of the replaced tools. It is first in the `PATH` of login shells.
    pub fn bin(&self) -> PathBuf {
        self.root.join("usr/local/lib/matriarch/guard/bin")
    }

    /// The script that login shells read.
    pub fn profile(&self) -> PathBuf {
        self.root.join("etc/profile.d/zz-matriarch-guard.sh")
    }

    /// Directory with one file for each guarded node. Every user must read it, and only root may write it.
    /// So it is not in `/var/lib/matriarch`, which belongs to the user of Postgres.
    pub fn nodes(&self) -> PathBuf {
        self.root.join("usr/local/lib/matriarch/guard/nodes")
    }

    /// Directories that the guard creates, and removes when they are empty, innermost first.
    pub fn folders(&self) -> Vec<PathBuf> {
        let innermost = [self.bin(), self.nodes()];
        let own = |path: &Path| path.ancestors().take(3).map(Path::to_owned).collect::<Vec<_>>();
        innermost.iter().flat_map(|path| own(path)).collect()
    }
}
