//! Wraps the `restore_command` of a standby, so that the daemon can end it if the archive hangs. Postgres shuts down if
//! a signal ends that command (see "Recovering Using a Continuous Archive Backup" in its manual).

use std::path::Path;

use crate::quoting::shell_word;

/// The name of the shell function in a wrapped command. The daemon finds its shell by this word.
pub const WRAPPER: &str = "unless_skipped";

/// Returns a command that has the exit status of `command`, and 1 ("no such file") while `skip_file` exists.
#[must_use]
pub fn wrap(command: &str, skip_file: &Path) -> String {
    // Postgres replaces `%p` and others, so `%` is doubled.
    let file = shell_word(&skip_file.display().to_string()).replace('%', "%%");
    format!("{WRAPPER}() {{ test ! -e {file} || exit 1; }}; {WRAPPER}; trap {WRAPPER} EXIT; {command}")
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_status_is_that_of_the_command_unless_the_archive_is_skipped() {
        let dir = tempfile::tempdir().unwrap();
        let status = |command: &str| {
            let mut shell = std::process::Command::new("sh");
            shell.args(["-c", &super::wrap(command, &dir.path().join("my file"))]).current_dir(&dir);
            shell.output().unwrap().status.code().unwrap()
        };
        assert_eq!([status("true"), status("sh -c 'exit 74'")], [0, 74]);
        assert_eq!([status("sh -c 'touch \"my file\"; kill -9 $$'"), status("rm 'my file'")], [1, 1]);
    }
}
