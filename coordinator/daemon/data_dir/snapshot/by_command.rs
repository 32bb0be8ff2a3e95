//! Snapshots by the operator's command. It runs without a shell, as
//! `COMMAND probe|take NAME DATA_DIR` or `COMMAND free NAME`. It must return 0 if the step is possible,
//! done, or was done before.

use std::path::Path;

use anyhow::Context as _;

use crate::data_dir::snapshot::{SHORT_COMMAND_TIMEOUT, SNAPSHOT_TIMEOUT};
use crate::os::operator_command;
use crate::os::program::Program;

fn program(line: Option<&str>, verb: &str, name: &str) -> anyhow::Result<Program> {
    let line = line.context("not set")?;
    Ok(operator_command::program("matriarch.snapshot_command", line)?.args([verb, name]))
}

pub(super) async fn probe(line: Option<&str>, data_dir: &Path) -> anyhow::Result<()> {
    program(line, "probe", "matriarch-probe")?.arg(data_dir).succeed(SHORT_COMMAND_TIMEOUT).await?;
    Ok(())
}

pub(super) async fn take(line: Option<&str>, data_dir: &Path, name: &str) -> anyhow::Result<()> {
    program(line, "take", name)?.arg(data_dir).succeed(SNAPSHOT_TIMEOUT).await?;
    Ok(())
}

pub(super) async fn free(line: Option<&str>, name: &str) -> anyhow::Result<()> {
    program(line, "free", name)?.succeed(SNAPSHOT_TIMEOUT).await?;
    Ok(())
}
