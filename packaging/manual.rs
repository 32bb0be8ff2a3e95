//! Makes the manual page and the shell completions of a program from its command line. The tests of
//! `matriarch` and `matriarchctl` use it.

use std::io;
use std::path::Path;

use clap::Command;
use clap_complete::{Shell, generate};
use clap_mangen::Man;

/// The manual page, with one section for each command of the program.
fn page(command: &Command) -> io::Result<String> {
    let mut command = command.clone().disable_help_subcommand(true);
    command.build();
    let man = Man::new(command.clone()).manual("matriarch");
    let mut page = Vec::new();
    man.render_title(&mut page)?;
    man.render_name_section(&mut page)?;
    man.render_synopsis_section(&mut page)?;
    man.render_options_section(&mut page)?;
    let mut page = String::from_utf8_lossy(&page).into_owned();
    sections(&command, &mut page)?;
    Ok(page)
}

fn sections(command: &Command, page: &mut String) -> io::Result<()> {
    for inner in command.get_subcommands().filter(|inner| !inner.is_hide_set()) {
        if inner.has_subcommands() {
            sections(inner, page)?;
            continue;
        }
        let man = Man::new(inner.clone());
        let mut section = Vec::new();
        man.render_description_section(&mut section)?;
        man.render_synopsis_section(&mut section)?;
        man.render_options_section(&mut section)?;
        let name = inner.get_bin_name().unwrap_or_else(|| inner.get_name());
        let section = String::from_utf8_lossy(&section)
            .replacen(".SH DESCRIPTION\n", &format!(".SH \"{name}\"\n"), 1)
            .replacen(".SH SYNOPSIS\n", ".PP\n", 1)
            .replacen(".SH OPTIONS\n", "", 1);
        page.push_str(&section);
    }
    Ok(())
}

/// Leaves out the hidden commands of `matriarch`, because `clap_complete` would offer them.
fn without_hidden(command: &Command) -> Command {
    if !command.get_subcommands().any(Command::is_hide_set) {
        return command.clone();
    }
    let shown = command.get_subcommands().filter(|inner| !inner.is_hide_set());
    Command::new("matriarch").args(command.get_arguments()).subcommands(shown)
}

/// Compares the files in `packaging/manual` with the command line, and returns the names of the old
/// ones. `MATRIARCH_BLESS=1` writes them again.
///
/// # Errors
/// If a file cannot be written.
pub fn outdated(command: &Command) -> io::Result<Vec<String>> {
    // Packages at different depths include this file.
    let mut dirs = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().map(|dir| dir.join("packaging/manual"));
    let dir = dirs.find(|dir| dir.is_dir()).ok_or(io::ErrorKind::NotFound)?;
    let name = command.get_name();
    let shells = [
        (Shell::Bash, format!("{name}.bash")),
        (Shell::Zsh, format!("_{name}")),
        (Shell::Fish, format!("{name}.fish")),
    ];
    let mut files = vec![(format!("{name}.1"), page(command)?)];
    for (shell, file) in shells {
        let mut text = Vec::new();
        generate(shell, &mut without_hidden(command), name, &mut text);
        files.push((file, String::from_utf8_lossy(&text).into_owned()));
    }
    if std::env::var_os("MATRIARCH_BLESS").is_some() {
        std::fs::create_dir_all(&dir)?;
        files.iter().try_for_each(|(file, text)| std::fs::write(dir.join(file), text))?;
    }
    let is_old =
        |(file, text): &(String, String)| std::fs::read_to_string(dir.join(file)).ok().as_ref() != Some(text);
    Ok(files.into_iter().filter(is_old).map(|(file, _)| file).collect())
}
