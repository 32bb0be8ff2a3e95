//! Shows which parts of the guard are active, and what each part cannot prevent.

use std::process::ExitCode;

use crate::install::is_ours;
use crate::paths::{InstallRoot, TOOLS};
use crate::role::{ReportedRole, roles};
use crate::{node, shell};

/// Prints the status. The exit status is not 0 if a part is not active.
pub fn show(place: &InstallRoot) -> ExitCode {
    let mut all_active = true;
    let mut line = |layer: &str, is_active: bool, text: &str| {
        all_active &= is_active;
        println!("{layer:<8} {:<13} {text}", if is_active { "in force" } else { "NOT IN FORCE" });
    };
    let (nodes, broken) = node::all(place);
    line("nodes", !nodes.is_empty(), &format!("{} guarded on this host", nodes.len()));
    for file in &broken {
        line("nodes", false, &format!("{} cannot be read: install again", file.display()));
    }
    let is_installed = |path: &std::path::Path| path.is_file() && is_ours(path).unwrap_or(false);
    line(
        "prompt",
        is_installed(&place.profile()),
        "login shells of bash; not sh, not ssh HOST COMMAND, not programs",
    );
    let tools = TOOLS.iter().all(|tool| is_installed(&place.bin().join(tool)));
    line("rm, mv", tools, "by PATH; not /bin/rm, not sudo's own PATH, not find -delete, not other programs");
    let first = std::env::var_os("PATH").and_then(|path| std::env::split_paths(&path).next());
    if first.as_deref() != Some(place.bin().as_path()) {
        println!("{:<8} {:<13} this shell's PATH does not begin with {}", "", "", place.bin().display());
    }
    match shell::no_changes() {
        Ok(_) => {
            let text =
                "Landlock, inside `matriarch shell` only; not what others do for it: systemd-run, cron, SQL";
            line("shell", true, text);
        }
        Err(error) => line("shell", false, &error.to_string()),
    }
    for (node, role) in roles(place) {
        let word = match role {
            ReportedRole::Primary => "PRIMARY",
            ReportedRole::Replica => "REPLICA",
            ReportedRole::Unknown => "UNKNOWN (no usable answer from its daemon)",
        };
        println!("\n{} of {} at {}: {word}", node.name, node.scope, node.rest);
        for protected in node.protected_paths() {
            println!("  {:<18} {}", protected.what, protected.path.display());
        }
    }
    if all_active { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
