//! Says which options of pgBackRest cannot work in `backup.options`, because matriarch sets them, or because
//! they would break its backups and restores.

use std::collections::BTreeMap;

use crate::{quantity, quoting};

/// Options that choose what one command does. In the settings they would apply to each.
const PER_COMMAND: [&str; 14] = [
    "annotation",
    "archive-header-check",
    "db-exclude",
    "db-include",
    "dry-run",
    "force",
    "online",
    "output",
    "repo",
    "repo-target-time",
    "set",
    "stanza",
    "target",
    "type",
];

/// Splits the name of an option of a repository: `repo2-path` is `(2, "path")`. No number means 1.
#[must_use]
pub fn repository_option(name: &str) -> Option<(u32, &str)> {
    let (number, option) = name.strip_prefix("repo")?.split_once('-')?;
    Some((if number.is_empty() { 1 } else { number.parse().ok()? }, option))
}

/// Returns true if the value of this option is a key or a pass phrase. `gcs-key` is the path of a file.
pub(crate) fn is_secret(name: &str) -> bool {
    let secrets = ["s3-key", "s3-key-secret", "s3-token", "s3-sse-customer-key", "azure-key", "cipher-pass"];
    repository_option(name)
        .is_some_and(|(_, option)| secrets.contains(&option) || option.ends_with("passphrase"))
}

/// Returns what to write instead, if this option cannot work. `options` are all of them.
pub(crate) fn refusal(
    name: &str,
    options: &BTreeMap<String, String>,
    has_second: bool,
) -> Option<&'static str> {
    let value = options.get(name)?;
    let is_on = value == "y" || quantity::boolean(value) == Some(true);
    let is_of_server = name
        .strip_prefix("pg")
        .is_some_and(|rest| rest.trim_start_matches(|letter: char| letter.is_ascii_digit()).starts_with('-'));
    Some(match repository_option(name) {
        _ if quoting::pgbackrest_line(name, value).is_err() => "write one option with one line as its value",
        _ if PER_COMMAND.contains(&name) || name.starts_with("target-") || name.starts_with("config") => {
            "remove it: matriarch sets it for each command"
        }
        _ if is_of_server => "remove it: matriarch takes it from the section postgresql of each member",
        None if name == "backup-standby" && (is_on || value == "prefer") => "set backup.from_replica instead",
        None if name == "resume" && is_on => {
            "remove it: an earlier leader may still write into its interrupted backup"
        }
        Some((1, "path" | "s3-bucket")) => "set the location in backup.repository",
        Some((2, "path" | "s3-bucket")) => "set the location in backup.second_repository",
        Some((2, _)) if !has_second => "set backup.second_repository too",
        Some((0 | 3.., _)) => "remove it: at most two repositories are supported",
        Some((_, option)) if option.starts_with("host") => {
            "remove it: the leader makes the backups, so it must reach the storage without a repository host"
        }
        Some((number, "retention-full-type"))
            if value == "count" && !options.contains_key(&format!("repo{number}-retention-full")) =>
        {
            "set the number of backups too (retention-full), or use backup.retention"
        }
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused(text: &str, has_second: bool) -> Vec<String> {
        let pairs = text.split_whitespace().filter_map(|pair| pair.split_once('='));
        let options: BTreeMap<String, String> =
            pairs.map(|(name, value)| (name.into(), value.into())).collect();
        options.keys().filter(|name| refusal(name, &options, has_second).is_some()).cloned().collect()
    }

    #[test]
    fn the_usual_options_of_other_guides_are_accepted() {
        let usual = "archive-async=y archive-push-queue-max=4GiB archive-mode=off link-all=y delta=y resume=n \
            expire-auto=y repo1-type=posix repo1-bundle=y repo1-retention-full=2 repo1-retention-full-type=count \
            repo1-retention-archive=4 backup-standby=n log-level-file=detail repo2-cipher-type=aes-256-cbc";
        assert_eq!(refused(usual, true), [""; 0]);
        assert_eq!(refused(usual, false), ["repo2-cipher-type"]);
    }

    #[test]
    fn options_that_cannot_work_are_refused() {
        let wrong = "backup-standby=y db-include=shop pg1-path=/a pg-port=1 repo-path=/b repo1-host=b repo2-path=/c \
            repo3-type=s3 repo1-retention-full-type=count target-timeline=1 type=diff resume=y [x]=y";
        assert_eq!(refused(wrong, true).len(), wrong.split_whitespace().count());
    }
}
