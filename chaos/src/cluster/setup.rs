//! Finds or installs the programs of a cluster. If a program cannot be installed, the error says
//! how to do it.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, bail};
use tokio::sync::OnceCell;

use crate::cluster::packages::{self, RequiredProgram};
use crate::cluster::process;
use crate::cluster::user::RunAs;
use crate::cluster::workspace;

/// The version of Patroni that matriarch is compatible with.
const PATRONI: &str = "4.1.5";

/// The paths of all programs.
#[derive(Debug, Clone)]
pub struct Tools {
    /// The directory of `postgres`, `initdb` and the other Postgres programs.
    pub postgres: PathBuf,
    /// HAProxy.
    pub haproxy: PathBuf,
    /// The program `matriarch-chaos`. It is also the reaper and the load generator.
    pub chaos: PathBuf,
    /// The directory of the workspace's programs.
    pub built: PathBuf,
}

static TOOLS: OnceCell<Tools> = OnceCell::const_new();
static PATRONI_FILE: OnceCell<PathBuf> = OnceCell::const_new();

/// Finds all programs except etcd and Patroni, once per process. Installs missing ones and builds
/// the workspace.
///
/// # Errors
/// If a program cannot be installed, or the workspace does not build.
pub async fn tools() -> anyhow::Result<&'static Tools> {
    TOOLS.get_or_try_init(prepare).await
}

/// The path of etcd. Installs it if it is missing.
///
/// # Errors
/// If it cannot be installed.
pub fn etcd() -> anyhow::Result<PathBuf> {
    Ok(packages::get("etcd", RequiredProgram::Etcd)?)
}

/// The path of pgBackRest. Installs it if it is missing.
///
/// # Errors
/// If it cannot be installed.
pub fn pgbackrest() -> anyhow::Result<PathBuf> {
    Ok(packages::get("pgbackrest", RequiredProgram::Pgbackrest)?)
}

/// The path of Patroni: `MATRIARCH_PATRONI`, or the one in PATH, or a new installation from PyPI.
///
/// # Errors
/// If the right version is missing and cannot be installed.
pub async fn patroni() -> anyhow::Result<&'static Path> {
    PATRONI_FILE.get_or_try_init(find_patroni).await.map(PathBuf::as_path)
}

async fn prepare() -> anyhow::Result<Tools> {
    let missing = missing();
    if !missing.is_empty() {
        packages::install(&missing)?;
    }
    let built = workspace::build().await?;
    Ok(Tools {
        postgres: packages::find_postgres().context("Postgres is still missing after its installation")?,
        haproxy: packages::find("haproxy").context("HAProxy is still missing after its installation")?,
        chaos: built.join("matriarch-chaos"),
        built,
    })
}

fn missing() -> Vec<RequiredProgram> {
    let found = [
        (RequiredProgram::Postgres, packages::find_postgres().is_some()),
        (RequiredProgram::Haproxy, packages::find("haproxy").is_some()),
    ];
    found.into_iter().filter(|(_, there)| !there).map(|(need, _)| need).collect()
}

async fn find_patroni() -> anyhow::Result<PathBuf> {
    let user = RunAs::choose()?;
    if let Some(file) = std::env::var_os("MATRIARCH_PATRONI").map(PathBuf::from) {
        return match says(&file, &user).await.is_some_and(|text| text.starts_with("patroni 4.1.")) {
            true => Ok(file),
            false => bail!("{} is not Patroni 4.1, or the nodes' user may not run it", file.display()),
        };
    }
    if let Some(file) = packages::find("patroni")
        && is_right_patroni(&file, &user).await
    {
        return Ok(file);
    }
    let venv = private_dir()?.join(format!("patroni-{PATRONI}"));
    let _lock = lock_venv(&venv).await?;
    let file = venv.join("bin/patroni");
    if !is_right_patroni(&file, &user).await {
        install_packages(&venv, &user, &[&format!("patroni[etcd3]=={PATRONI}"), "psycopg[binary]"]).await?;
    }
    Ok(file)
}

/// Returns a Python that has this package from PyPI. Installs it if necessary.
///
/// # Errors
/// If it cannot be installed.
pub async fn python_with(package: &str, version: &str) -> anyhow::Result<PathBuf> {
    let venv = private_dir()?.join(format!("{package}-{version}"));
    let _lock = lock_venv(&venv).await?;
    let (python, done) = (venv.join("bin/python"), venv.join("installed"));
    if !done.exists() {
        install_packages(&venv, &RunAs::choose()?, &[&format!("{package}=={version}")]).await?;
        std::fs::write(&done, "").with_context(|| format!("write {}", done.display()))?;
    }
    Ok(python)
}

/// Only one process at a time installs into a directory.
async fn lock_venv(venv: &Path) -> anyhow::Result<std::fs::File> {
    let file = venv.with_extension("lock");
    let lock = std::fs::File::create(&file).with_context(|| format!("lock {}", file.display()))?;
    while lock.try_lock().is_err() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(lock)
}

/// Runs it as the nodes' user, who may have no access to a Python in a home directory.
async fn is_right_patroni(file: &Path, user: &RunAs) -> bool {
    says(file, user).await.is_some_and(|text| text.trim() == format!("patroni {PATRONI}"))
}

async fn says(file: &Path, user: &RunAs) -> Option<String> {
    let mut command = Command::new(file);
    command.arg("--version").current_dir("/");
    user.apply(&mut command);
    process::run(command, Duration::from_secs(20)).await.ok()
}

async fn install_packages(venv: &Path, user: &RunAs, packages: &[&str]) -> anyhow::Result<()> {
    let names = packages.join(" ");
    eprintln!("installing {names} from PyPI into {}", venv.display());
    if make_venv(venv, user).await.is_err() {
        packages::install(&[RequiredProgram::Python])?;
        make_venv(venv, user).await?;
    }
    let mut command = Command::new(venv.join("bin/python"));
    command.args(["-m", "pip", "install", "--quiet", "--disable-pip-version-check"]).args(packages);
    let installed = process::run(command, Duration::from_secs(600)).await;
    installed.with_context(|| {
        format!(
            "could not install {names}; run\n\n    {}/bin/python -m pip install {names}\n",
            venv.display()
        )
    })?;
    Ok(())
}

async fn make_venv(venv: &Path, user: &RunAs) -> anyhow::Result<()> {
    for python in packages::find_all("python3") {
        if says(&python, user).await.is_none() {
            continue;
        }
        let mut command = Command::new(python);
        command.args(["-m", "venv", "--clear"]).arg(venv);
        return process::run(command, Duration::from_secs(120)).await.map(|_| ());
    }
    bail!("no python3 that the nodes' user may run")
}

/// Writes the script that stands in for the `initdb` of `programs` into the new directory `dir`. Returns its path.
pub(super) fn cached_initdb(dir: &Path, programs: &Path) -> anyhow::Result<PathBuf> {
    use std::os::unix::fs::{PermissionsExt, symlink};
    let (user, cache, script) = (RunAs::choose()?, private_dir()?.join("initdb"), dir.join("initdb"));
    for dir in [dir, &cache] {
        std::fs::create_dir_all(dir)?;
        user.own(dir)?;
    }
    symlink(cache, dir.join("cache"))?;
    symlink(programs, dir.join("programs"))?;
    std::fs::write(&script, include_str!("cached-initdb"))?;
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o755))?;
    Ok(script)
}

/// A directory that only this user can write to. It is kept after a reboot.
fn private_dir() -> anyhow::Result<PathBuf> {
    use std::os::unix::fs::{DirBuilderExt, MetadataExt};
    let uid = rustix::process::geteuid().as_raw();
    let dir = Path::new("/var/tmp").join(format!("matriarch-chaos-{uid}"));
    // Another process may create it at the same time.
    if let Err(error) = std::fs::DirBuilder::new().mode(0o755).create(&dir)
        && error.kind() != ErrorKind::AlreadyExists
    {
        return Err(error).with_context(|| format!("make {}", dir.display()));
    }
    let found = std::fs::symlink_metadata(&dir)?;
    if found.uid() != uid || found.mode() & 0o022 != 0 {
        bail!("{} belongs to another user or others may write to it: remove it and try again", dir.display());
    }
    Ok(dir)
}
