//! Drills: real incidents, replayed on a real cluster.
//! A drill prints a transcript. It checks the files on disk and the rows in the tables, not the
//! messages of programs.

mod data_dir_check;
pub mod gitlab;
pub mod operator;
mod transcript;

use std::path::PathBuf;

/// The arguments of `matriarch-chaos gitlab-2017`.
#[derive(Debug, clap::Args)]
pub struct DrillArgs {
    /// Write the transcript to this file too
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
    /// Leave out a safety, which the drill must notice
    #[arg(long, hide = true)]
    plant: Option<DrillFault>,
}

/// A fault that is built into the drill on purpose. The drill must then fail and name the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum DrillFault {
    /// The guard's stand-ins are not in the operator's PATH.
    NoGuard,
    /// The operator has left `matriarch shell`.
    NoShell,
    /// A row that was acknowledged is not there in the end.
    LostRow,
}
