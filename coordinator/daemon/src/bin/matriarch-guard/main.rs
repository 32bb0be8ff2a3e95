//! Protects the data directories of a host in the shell: shows the role in the prompt, replaces
//! `rm` and `mv`, and starts shells in which the kernel forbids changes.
//!
//! It is a separate small program, because it runs at every prompt and every `rm`. It never removes
//! files that it did not install.

mod install;
mod node;
mod path_match;
mod paths;
mod role;
mod shell;
mod shim;
mod status;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::bail;

use crate::paths::InstallRoot;

const USAGE: &str = "\
Usage: matriarch guard install CONFIG [--root DIR]   guard the shells of this host for the node of CONFIG
       matriarch guard remove [--root DIR]           remove everything that install has set up
       matriarch guard status [--root DIR]           what is in force, and what each layer does not stop
       matriarch shell CONFIG [COMMAND...]           a shell in which nothing of the node's data can be removed";

fn main() -> ExitCode {
    match run(std::env::args_os().skip(1).collect()) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("matriarch: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(mut arguments: Vec<OsString>) -> anyhow::Result<ExitCode> {
    if arguments.is_empty() {
        bail!("no command given\n{USAGE}");
    }
    let verb = arguments.remove(0);
    if verb == "shell" {
        return shell::run(&arguments);
    }
    // Do not parse these arguments: they belong to `rm` or `mv`.
    if verb == "--shim"
        && let [tool, root, given @ ..] = arguments.as_slice()
    {
        return Ok(shim::run(&InstallRoot { root: root.into() }, tool, given));
    }
    let place = InstallRoot::taken_from(&mut arguments)?;
    match (verb.to_str(), arguments.as_slice()) {
        (Some("prompt"), []) => {
            print!("{}", role::prompt(&place));
            Ok(ExitCode::SUCCESS)
        }
        (Some("motd"), []) => {
            print!("{}", role::banner(&place));
            Ok(ExitCode::SUCCESS)
        }
        (Some("install"), [config]) => install::install(&place, &PathBuf::from(config)),
        (Some("remove"), []) => install::remove(&place),
        (Some("status"), []) => Ok(status::show(&place)),
        (Some("help" | "--help" | "-h"), _) => {
            println!("{USAGE}");
            Ok(ExitCode::SUCCESS)
        }
        _ => bail!("unknown guard command\n{USAGE}"),
    }
}
