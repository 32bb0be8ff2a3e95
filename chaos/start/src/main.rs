//! `cargo demo`: checks what the demo needs before the long build, then builds and runs it. It uses
//! no libraries, so it is ready in a second, also without a network.

#[path = "../../src/cluster/packages.rs"]
#[allow(dead_code, reason = "the demo needs only a part of it")]
mod packages;

use std::io;
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};

use packages::RequiredProgram;

/// The space that the build and the demo take, in MB.
const SPACE: u64 = 3000;
/// The ports of Postgres, HAProxy, the REST API and the two stores.
const PORTS: [u16; 5] = [5432, 5433, 8008, 2222, 2379];
/// The programs that the demo runs.
const PROGRAMS: [&str; 5] =
    ["matriarch", "matriarchctl", "matriarch-fencer", "matriarch-guard", "matriarch-chaos"];

fn main() -> ExitCode {
    let error = match ready() {
        Ok(()) => demo(),
        Err(error) => error,
    };
    eprintln!("Error: {error}");
    ExitCode::FAILURE
}

/// Checks the space, the ports and the C compiler, installs missing programs and loads the libraries.
fn ready() -> io::Result<()> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| workspace.join("target"), PathBuf::from);
    let is_built = target.join("debug/matriarch-chaos").is_file();
    for dir in [target, std::env::temp_dir()] {
        if let Some(free) = free(&dir).filter(|free| *free < SPACE && !is_built) {
            return Err(io::Error::other(format!(
                "{} has {free} MB of free space, and the demo needs {SPACE}: make space, or set CARGO_TARGET_DIR and TMPDIR to \
                 directories on another disk",
                dir.display()
            )));
        }
    }
    PORTS.into_iter().try_for_each(check_port)?;
    if !is_built {
        check_c_compiler()?;
    }
    let found = [
        (RequiredProgram::Postgres, packages::find_postgres().is_some()),
        (RequiredProgram::Haproxy, packages::find("haproxy").is_some()),
    ];
    let missing: Vec<RequiredProgram> =
        found.into_iter().filter(|(_, there)| !there).map(|(need, _)| need).collect();
    if !missing.is_empty() {
        packages::install(&missing)?;
    }
    if is_built {
        return Ok(());
    }
    let fetched = cargo().args(["fetch", "--locked", "-q"]).current_dir(&workspace).output()?;
    if fetched.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&fetched.stderr);
    let cause = said.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default().trim();
    Err(io::Error::other(format!(
        "the libraries cannot be downloaded ({cause}): check the network, or the proxy in ~/.cargo/config.toml"
    )))
}

/// Fails if a program has this port on all addresses. One on 127.0.0.1 does not matter,
/// because the demo uses 127.64.x.x.
fn check_port(port: u16) -> io::Result<()> {
    match TcpListener::bind(("127.64.0.1", port)) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Err(io::Error::other(format!(
            "another program listens on port {port} of all addresses, and the demo needs this port: find it with \
             `sudo ss -ltnp sport = {port}`, then stop it or let it listen only on its own addresses"
        ))),
        _ => Ok(()),
    }
}

/// Fails if C code cannot be compiled. The TLS library has some.
fn check_c_compiler() -> io::Result<()> {
    let mut compile = Command::new("sh");
    compile.args(["-c", "echo '#include <stdint.h>' | timeout 60 ${CC:-cc} -fsyntax-only -x c -"]);
    if compile.stderr(Stdio::null()).status()?.success() {
        return Ok(());
    }
    Err(io::Error::other(
        "there is no working C compiler: install one (apt install build-essential, or dnf install gcc), or name it in CC",
    ))
}

/// Free space at a path, in MB. `None` if it is not known.
fn free(path: &Path) -> Option<u64> {
    let existing = path.ancestors().find(|dir| dir.is_dir())?;
    let said = Command::new("df").arg("-Pm").arg(existing).output().ok()?.stdout;
    String::from_utf8(said).ok()?.lines().last()?.split_whitespace().nth(3)?.parse().ok()
}

fn cargo() -> Command {
    Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()))
}

/// Builds the programs, and replaces this process with the demo. Returns only on an error.
fn demo() -> io::Error {
    eprintln!("building matriarch: the first time this takes some minutes ...");
    // One build for all programs keeps all cores busy.
    let mut build = cargo();
    build.args(["build", "--workspace"]).args(PROGRAMS.iter().flat_map(|name| ["--bin", name]));
    // Cargo sets these variables for one package. Build scripts would notice them and run again.
    for (name, _) in std::env::vars_os() {
        if name.as_encoded_bytes().starts_with(b"CARGO_PKG_")
            || name.as_encoded_bytes().starts_with(b"CARGO_MANIFEST_")
        {
            build.env_remove(name);
        }
    }
    match (build.status(), std::env::current_exe()) {
        (Ok(built), Ok(own)) if built.success() => {
            // The first fsync of Postgres must not wait for the files of the build. The demo also runs without it.
            let _ = Command::new("sync").arg("-f").arg(&own).status();
            Command::new(own.with_file_name("matriarch-chaos"))
                .arg("demo")
                .args(std::env::args_os().skip(1))
                .exec()
        }
        (Err(error), _) | (_, Err(error)) => error,
        _ => io::Error::other("the build has failed: the reason is in the lines above"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_port_that_is_taken_on_all_addresses_stops_the_demo() {
        for (address, is_usable) in [("127.0.0.1:0", true), ("0.0.0.0:0", false)] {
            let other = TcpListener::bind(address).unwrap();
            assert_eq!(check_port(other.local_addr().unwrap().port()).is_ok(), is_usable, "{address}");
        }
    }
}
