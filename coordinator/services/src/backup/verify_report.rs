//! Reads the output of `pgbackrest verify`.

use std::collections::BTreeSet;

use matriarch_api::backups::BackupEntry;
use matriarch_os::program::tail;

/// How many damaged files are named, at most.
const MAX_NAMED: usize = 10;
/// Words of the log lines about a bad file.
const BAD_FILE: [&str; 6] = [
    "invalid checksum",
    "invalid size",
    "invalid result",
    "file missing",
    "manifest missing",
    "may not be recoverable",
];

/// What a verification has found.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct VerifyReport {
    /// The damaged backups and their files.
    pub problems: Vec<String>,
    /// The damaged WAL segments. They are a problem only if a backup needs them.
    pub damaged_segments: BTreeSet<String>,
}

impl VerifyReport {
    /// Reads the output. Each of `backups` must be in it, because pgBackRest reports `status: ok` also if the
    /// manifest or the folder of a backup is gone (chaos/findings/pgbackrest-verify-misses-gap.sh).
    pub(super) fn parse(output: &str, backups: &[BackupEntry]) -> Self {
        let lines: Vec<&str> = output.lines().map(str::trim).collect();
        let logged =
            lines.iter().filter_map(|line| Some(line.split_once("INFO: ").or(line.split_once("ERROR: "))?.1));
        let (segments, files): (Vec<&str>, Vec<&str>) = logged
            .filter(|text| BAD_FILE.iter().any(|word| text.contains(word)))
            .partition(|text| archived_segment(text).is_some());
        let damaged_segments: BTreeSet<String> =
            segments.into_iter().filter_map(archived_segment).map(str::to_owned).collect();

        let is_bad = |counts: &str| {
            counts.split(", ").any(|count| count.rsplit_once(": ").is_some_and(|(_, number)| number != "0"))
        };
        // The log repeats the report, so a set is used.
        let counted: BTreeSet<String> = lines
            .windows(2)
            .filter_map(|pair| <[&str; 2]>::try_from(pair).ok())
            .filter(|[_, counts]| counts.starts_with("missing: ") && is_bad(counts))
            .filter(|[heading, _]| damaged_segments.is_empty() || !heading.starts_with("archiveId: "))
            .map(|[heading, counts]| format!("{} ({counts})", heading.split(", ").next().unwrap_or(heading)))
            .collect();
        let mut problems = Vec::from_iter(counted);
        let has_report = lines.iter().any(|line| line.starts_with("stanza: "));
        for BackupEntry { label, .. } in backups.iter().filter(|_| has_report) {
            let prefix = format!("backup: {label}, status: ");
            match lines.iter().find_map(|line| line.strip_prefix(&prefix)?.split(", ").next()) {
                Some("valid" | "invalid") => {}
                Some(status) => problems.push(format!("backup: {label} ({status})")),
                None => problems.push(format!("backup: {label} (its directory is missing)")),
            }
        }
        problems.extend(files.into_iter().take(MAX_NAMED).map(str::to_owned));
        if problems.is_empty() && damaged_segments.is_empty() && lines.contains(&"status: error") {
            problems.push(tail(output.as_bytes()));
        }
        Self { problems, damaged_segments }
    }
}

/// Finds the segment in a path of the archive, such as
/// `15-1/0000000100000000/000000010000000000000005-9f3c.lz4`.
fn archived_segment(text: &str) -> Option<&str> {
    let names = text.split('/').skip(1).filter_map(|part| Some(part.split_once('-')?.0));
    names.into_iter().find(|name| name.len() == 24 && name.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Printed by pgBackRest 2.45 after one byte of a file was changed.
    #[test]
    fn a_damaged_backup_is_named() {
        let report = "stanza: demo\nstatus: error\n  archiveId: 15-1, total WAL checked: 3, total valid WAL: 3\n    \
            missing: 0, checksum invalid: 0, size invalid: 0, other: 0\n  backup: 20261224-134708F, status: invalid, total \
            files checked: 964, total valid files: 963\n    missing: 0, checksum invalid: 1, size invalid: 0, other: 0\n";
        let named = "backup: 20261224-134708F (missing: 0, checksum invalid: 1, size invalid: 0, other: 0)";
        let backups = ["20261224-134708F", "20261225-020000F"]
            .map(|label| BackupEntry { label: label.to_owned(), ..BackupEntry::default() });
        assert_eq!(
            VerifyReport::parse(report, &backups).problems,
            [named, "backup: 20261225-020000F (its directory is missing)"]
        );
    }
}
