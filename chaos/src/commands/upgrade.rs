//! Major upgrades. A run begins on the oldest installed version, and each upgrade goes to the next one.

use std::path::PathBuf;

use matriarch_dcs::MajorUpgrade;

use crate::cluster::packages;
use crate::commands::ctl::{self, CommandLine};
use crate::fault::FaultedCluster;
use crate::workload::history::{DiscardedRows, HistoryWriter};

/// The command that upgrades the last standby.
pub(super) const FINISH: &str = "upgrade --finish --force";
/// The oldest version that matriarch upgrades to.
const OLDEST_TARGET: u32 = 15;

/// The oldest installed version from `major` on.
fn installed_from(major: u32) -> Option<(u32, PathBuf)> {
    (major..major + 10).find_map(|major| Some((major, packages::find_major(major)?)))
}

fn next_version(major: u32) -> Option<(u32, PathBuf)> {
    installed_from(OLDEST_TARGET.max(major + 1))
}

/// The programs of the oldest installed version, if it can be upgraded to another one.
#[must_use]
pub fn first_version() -> Option<PathBuf> {
    let (major, programs) = installed_from(packages::OLDEST_POSTGRES)?;
    next_version(major).map(|_| programs)
}

/// The command for the next version, if there is one.
pub(super) async fn begin(faulted: &FaultedCluster, host: u8) -> anyhow::Result<Option<CommandLine>> {
    let version: u32 = faulted.cluster.roles().await?.0.cell("show server_version_num").await?.parse()?;
    Ok(next_version(version / 10_000).map(|(major, programs)| {
        let mut line = CommandLine::ctl(host, &format!("upgrade --to {major} --force --bin-dir"));
        line.args.push(programs.display().to_string());
        line
    }))
}

/// Notes the standby that stays on the old version, and the rows that an undo has discarded.
pub(super) async fn note(faulted: &FaultedCluster, history: &HistoryWriter) -> anyhow::Result<()> {
    let Some(upgrade) = ctl::record::<MajorUpgrade>(faulted, "upgrade").await? else { return Ok(()) };
    if let Some(undone) = upgrade.undone.filter(|_| faulted.kept().is_some()) {
        history.open().discarded.push(DiscardedRows::all_of(upgrade.timeline.0..=undone.0));
    }
    let kept = upgrade.kept.filter(|_| upgrade.undone.is_none());
    faulted.set_kept(kept.and_then(|name| faulted.index(name.as_str())));
    Ok(())
}
