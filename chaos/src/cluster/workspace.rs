//! Builds the programs of the workspace and copies them for the nodes.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::Context;

use crate::cluster::{packages, process};

/// Timeout of a build.
const BUILD_TIMEOUT: Duration = Duration::from_secs(1800);
/// The programs that are copied.
const BINARIES: [&str; 4] = ["matriarch", "matriarchctl", "matriarch-fencer", "matriarch-guard"];

/// The last copy of each build's programs.
static COPIES: Mutex<BTreeMap<PathBuf, PathBuf>> = Mutex::new(BTreeMap::new());

/// Builds the programs that clusters need if they are outdated. Returns their directory.
///
/// # Errors
/// If the build fails.
pub async fn build() -> anyhow::Result<PathBuf> {
    let target = target_dir()?;
    let root = target.parent().unwrap_or(&target);
    if !root.join("CACHEDIR.TAG").is_file() {
        // This program is installed, not built by cargo: use the programs next to it.
        return Ok(target);
    }
    let Some(mut command) = cargo_build(root)? else { return Ok(target) };
    if is_fresh(&target) {
        return Ok(target);
    }
    if target.ends_with("release") {
        command.arg("--release");
    }
    eprintln!("building the programs of the nodes; the first time this takes minutes ...");
    process::run(command, BUILD_TIMEOUT).await.context("build the programs of the nodes")?;
    sync_disk().await?;
    Ok(target)
}

/// The directory of the canary daemons, which can lack a safety. They are built separately.
///
/// # Errors
/// If the build fails.
pub async fn canaries() -> anyhow::Result<PathBuf> {
    let built = target_dir()?;
    anyhow::ensure!(
        !built.ends_with("release"),
        "canaries lack safeties, so there is no optimised build of them: leave --release out"
    );
    let target = built.parent().unwrap_or(&built);
    let (to, profile) = (target.join("canary"), built.file_name().context("a build has a profile")?);
    if let Some(mut command) = cargo_build(&to)? {
        command.args(["--features", "matriarch/canary"]);
        // Share the dependencies with the normal build. Only the programs are separate.
        command.env("CARGO_BUILD_BUILD_DIR", target);
        process::run(command, BUILD_TIMEOUT).await.context("build the canaries")?;
    }
    let there = to.join(profile);
    anyhow::ensure!(there.join("matriarch").is_file(), "there are no canaries in {}", there.display());
    Ok(there)
}

/// Copies the programs into a new directory where the nodes' user can run them. If there is an
/// earlier copy, it creates hard links, because the files are large. With `firewall`, the fencer may
/// write the rules of the lease firewall, which needs root.
///
/// # Errors
/// If a program is missing or cannot be copied.
pub fn copy_binaries(built: &Path, to: &Path, firewall: bool) -> anyhow::Result<()> {
    std::fs::create_dir_all(to)?;
    let mut copies = COPIES.lock().unwrap_or_else(PoisonError::into_inner);
    let earlier = copies.insert(built.to_owned(), to.to_owned());
    for name in BINARIES {
        let (file, copy) = (built.join(name), to.join(name));
        let linked = earlier.as_ref().is_some_and(|dir| std::fs::hard_link(dir.join(name), &copy).is_ok());
        if !linked && file.is_file() {
            std::fs::copy(&file, &copy).with_context(|| format!("copy {}", file.display()))?;
        }
    }
    let fencer = to.join("matriarch-fencer");
    if firewall && fencer.is_file() {
        permit_firewall(&fencer)?;
        // Other clusters must not link to this file.
        copies.remove(built);
    }
    Ok(())
}

/// Gives a copied fencer the permission to write the rules of the lease firewall, as `setcap
/// cap_net_admin=ep` does in a container. Needs root.
///
/// # Errors
/// If the file cannot be replaced, or its file system keeps no permissions.
#[allow(clippy::disallowed_methods, reason = "one program of a throw-away cluster")]
fn permit_firewall(fencer: &Path) -> anyhow::Result<()> {
    // The file may be a link to that of another cluster.
    let own = fencer.with_extension("new");
    std::fs::copy(fencer, &own).with_context(|| format!("copy {}", fencer.display()))?;
    // `vfs_cap_data` of linux/capability.h: version 2, effective, and bit 12 of the permitted set.
    let mut permissions = [0; 20];
    permissions[..8].copy_from_slice(&[1, 0, 0, 2, 0, 0x10, 0, 0]);
    rustix::fs::setxattr(&own, "security.capability", &permissions, rustix::fs::XattrFlags::empty())
        .with_context(|| format!("let {} write firewall rules", own.display()))?;
    std::fs::rename(&own, fencer).with_context(|| format!("replace {}", fencer.display()))
}

/// The directory of this build's programs. Tests run in its subdirectory `build/PACKAGE/HASH/out`.
fn target_dir() -> anyhow::Result<PathBuf> {
    let own = std::env::current_exe().context("find this program's own file")?;
    let dir = own.parent().context("this program's file has no directory")?;
    let dir = if dir.ends_with("out") { dir.ancestors().nth(4).unwrap_or(dir) } else { dir };
    Ok(dir.to_path_buf())
}

/// The cargo command that builds the programs of a cluster. `None` if there is no source code or building is
/// disabled.
fn cargo_build(to: &Path) -> anyhow::Result<Option<Command>> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap_or(Path::new("."));
    if !workspace.join("Cargo.toml").is_file() || std::env::var_os("MATRIARCH_CHAOS_NO_BUILD").is_some() {
        return Ok(None);
    }
    let cargo = std::env::var_os("CARGO").map(PathBuf::from).or_else(|| packages::find("cargo"));
    let mut command = Command::new(cargo.context("cargo not found: install Rust from https://rustup.rs")?);
    // With `--workspace` the libraries get the features that they have in the tests.
    command.args(["build", "-q", "--workspace"]).current_dir(workspace);
    command.args(programs().flat_map(|name| ["--bin", name]));
    command.arg("--target-dir").arg(to);
    for name in std::env::vars_os().map(|(name, _)| name).filter(|name| is_of_a_package(name)) {
        command.env_remove(name);
    }
    Ok(Some(command))
}

/// True for variables that cargo sets for one package. Build scripts watch some of them. If they
/// were passed on, cargo would rebuild half of the workspace each time.
fn is_of_a_package(name: &OsStr) -> bool {
    ["CARGO_MANIFEST_", "CARGO_PKG_", "CARGO_BIN_", "CARGO_CRATE_", "OUT_DIR"]
        .iter()
        .any(|prefix| name.as_encoded_bytes().starts_with(prefix.as_bytes()))
}

/// The programs that a cluster needs.
fn programs() -> impl Iterator<Item = &'static str> {
    BINARIES.into_iter().chain(["matriarch-chaos"])
}

/// True if every program is newer than its sources, which cargo lists in a `.d` file.
fn is_fresh(target: &Path) -> bool {
    programs().all(|name| is_younger(&target.join(name)).unwrap_or_default())
}

/// `None` if a source file no longer exists.
fn is_younger(program: &Path) -> Option<bool> {
    let changed = |file: &Path| std::fs::metadata(file).and_then(|found| found.modified()).ok();
    let (made, noted) = (changed(program)?, std::fs::read_to_string(program.with_extension("d")).ok()?);
    let (_, sources) = noted.trim_end().split_once(": ")?;
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent()?;
    let settings = ["Cargo.toml", "Cargo.lock"].map(|name| workspace.join(name));
    // Cargo writes a backslash before a space in a file name.
    let sources = sources.replace("\\ ", "\0");
    let mut sources = sources.split(' ').map(|name| name.replace('\0', " ").into()).chain(settings);
    sources.try_fold(true, |younger, file| Some(younger && changed(&file)? < made))
}

/// Writes cached data to the disk after a build. Otherwise the first fsync of Postgres or etcd
/// could take a minute and look like a failed disk.
async fn sync_disk() -> anyhow::Result<()> {
    tokio::task::spawn_blocking(rustix::fs::sync).await.context("write out what the build left")
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn what_is_older_than_its_sources_is_built_again() {
        let dir = tempfile::tempdir().unwrap();
        let (program, source) = (dir.path().join("program"), dir.path().join("the main.rs"));
        std::fs::write(&source, "").unwrap();
        std::fs::write(&program, "").unwrap();
        let old = File::open(&source).unwrap();
        let made = std::fs::metadata(&program).unwrap().modified().unwrap();
        assert_eq!(is_younger(&program), None, "nothing says what it was made of");
        let noted = source.display().to_string().replace(' ', "\\ ");
        std::fs::write(program.with_extension("d"), format!("{}: {noted}\n", program.display())).unwrap();
        old.set_modified(made - Duration::from_secs(1)).unwrap();
        assert_eq!(is_younger(&program), Some(true));
        old.set_modified(made + Duration::from_secs(1)).unwrap();
        assert_eq!(is_younger(&program), Some(false));
        std::fs::write(program.with_extension("d"), "program: no-such-source.rs").unwrap();
        assert_eq!(is_younger(&program), None, "a source has gone");
    }

    #[test]
    fn a_build_from_within_cargo_finds_what_cargo_has_built() {
        assert!(std::env::var_os("CARGO_MANIFEST_DIR").is_some(), "cargo runs this test");
        let command = cargo_build(Path::new("target")).unwrap().unwrap();
        let left_out = |name: &str| command.get_envs().any(|(found, value)| found == name && value.is_none());
        assert!(left_out("CARGO_MANIFEST_DIR") && left_out("CARGO_PKG_NAME"));
    }
}
