//! The part of `prost-build` 0.11 that the build script of `raft-proto` calls. It needs no `protoc`.

use std::io;
use std::path::{Path, PathBuf};

/// Generates the Rust types of messages.
#[derive(Debug, Default)]
pub struct Config(generator::Config);

impl Config {
    /// Returns the default options.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the directory of the generated files.
    pub fn out_dir(&mut self, directory: impl Into<PathBuf>) -> &mut Self {
        self.0.out_dir(directory);
        self
    }

    /// Writes one file for each package.
    ///
    /// # Errors
    /// If a file cannot be read, parsed or written.
    pub fn compile_protos(
        &mut self,
        files: &[impl AsRef<Path>],
        includes: &[impl AsRef<Path>],
    ) -> io::Result<()> {
        self.0.compile_fds(protox::compile(files, includes).map_err(io::Error::other)?)
    }
}
