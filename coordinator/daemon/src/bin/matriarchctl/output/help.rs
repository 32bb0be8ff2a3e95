//! The text of `matriarchctl --help`: the commands in groups, and examples. clap has no groups of commands.

use clap::Command;

use crate::output::width;

const GROUPS: [(&str, &str); 7] = [
    ("Monitoring", "list topology top activity why history version"),
    ("Applications", "database connection-string haproxy dsn query"),
    (
        "Switchover and maintenance",
        "switchover failover restart upgrade reindex operation flush pause resume handover",
    ),
    ("Configuration", "show-config edit-config changes settings-file move-rules reload"),
    ("Members and sites", "member reinit store pair-cluster demote-cluster promote-cluster remove"),
    ("Backup and recovery", "backup restore verify quarantine"),
    ("Security", "tls new-passwords hash-password approvals audit"),
];

const EXAMPLES: &str = "\
Examples:
  matriarchctl list                        show the members
  matriarchctl database add shop           print the URI of a new database
  matriarchctl activity                    find out why the application hangs
  matriarchctl switchover --candidate n2   make n2 the primary
  matriarchctl member add n4 10.0.0.4      add a host
  matriarchctl restore --to 10min          look at the data as of 10 minutes ago

The manual is in /usr/share/doc/matriarch/manual.";

/// Returns the command with this help.
pub fn grouped(command: Command) -> Command {
    let mut text = String::new();
    for (title, names) in GROUPS {
        text += &format!("\n{title}:\n");
        for inner in names.split(' ').filter_map(|name| command.find_subcommand(name)) {
            let line = format!("  {:18} {}", inner.get_name(), inner.get_about().unwrap_or_default());
            text += &(width::wrap(&line, 80, &" ".repeat(21)).join("\n") + "\n");
        }
    }
    command.help_template(format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n{text}\nOptions:\n{{options}}\n\n{EXAMPLES}"
    ))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;

    #[test]
    fn each_command_is_in_a_group() {
        let command = crate::cli::CtlArgs::command();
        let help = super::grouped(command.clone()).render_help().to_string();
        for inner in command.get_subcommands() {
            assert!(help.contains(&format!("\n  {} ", inner.get_name())), "{inner}");
        }
    }
}
