//! The section `backup` of the shared settings: where the backups are, and when they are made.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use croner::Cron;
use jiff::ZonedDateTime;

use crate::problem::Problem;
use crate::tree::YamlNode;
use crate::{quantity, read};

/// When a full backup is made, if the settings do not say it: each night at 2 o'clock.
const NIGHTLY: &str = "0 2 * * *";
/// When the backups are verified, if the settings do not say it.
const VERIFY: &str = "0 5 * * *";
/// Without an archive there are no backups.
const ARCHIVE_MODE: &str = "postgresql.parameters.archive_mode";
const DAY: Duration = Duration::from_secs(24 * 3600);

/// The backups of a cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct BackupConfig {
    /// The storage.
    pub repository: Repository,
    /// The times of full backups.
    pub schedule: CronSchedule,
    /// The times of incremental backups, if there are any.
    pub incremental_schedule: Option<CronSchedule>,
    /// The times at which the backups are verified.
    pub verify_schedule: CronSchedule,
    /// How long a full backup is kept, with the WAL since then. At least one is always kept.
    pub retention: Duration,
    /// A file on each host with the keys of the storage, in the format of pgBackRest.
    pub credentials_file: Option<PathBuf>,
    /// Additional options of pgBackRest.
    pub options: BTreeMap<String, String>,
}

/// The storage of backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Repository {
    /// A directory that all members can write to.
    Directory(PathBuf),
    /// S3, or a compatible storage.
    S3 {
        /// The bucket.
        bucket: String,
        /// The path in the bucket. It begins with a slash.
        path: String,
    },
}

/// Times in the syntax of cron: minute, hour, day of the month, month, day of the week.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CronSchedule(Cron);

impl CronSchedule {
    fn read(text: &str) -> Option<Self> {
        Cron::from_str(text).ok().map(Self)
    }

    /// Returns the last scheduled time up to `now`. `None` if the schedule never happens.
    #[must_use]
    pub fn last(&self, now: &ZonedDateTime) -> Option<ZonedDateTime> {
        self.0.find_previous_occurrence(now, true).ok()
    }
}

impl Repository {
    fn read(text: &str) -> Option<Self> {
        if let Some(place) = text.strip_prefix("s3://") {
            let (bucket, path) = place.split_once('/').unwrap_or((place, ""));
            let path = format!("/{}", path.trim_matches('/'));
            return (!bucket.is_empty()).then(|| Self::S3 { bucket: bucket.to_owned(), path });
        }
        text.starts_with('/').then(|| Self::Directory(text.into()))
    }
}

impl BackupConfig {
    /// Reads the section. `None` if there is no repository, or if it is wrong.
    pub(crate) fn read(document: &YamlNode) -> Option<Self> {
        let text = |key: &str| read::text(document, &format!("backup.{key}"));
        let schedule = |key: &str| text(key).and_then(|text| CronSchedule::read(&text));
        Some(Self {
            repository: Repository::read(&text("repository")?)?,
            schedule: schedule("schedule").or_else(|| CronSchedule::read(NIGHTLY))?,
            incremental_schedule: schedule("incremental_schedule"),
            verify_schedule: schedule("verify_schedule").or_else(|| CronSchedule::read(VERIFY))?,
            retention: read::seconds(document, "backup.retention").unwrap_or(DAY * 14).max(DAY),
            credentials_file: text("credentials_file").map(PathBuf::from),
            options: read::texts(document, "backup.options").into_iter().collect(),
        })
    }

    /// Adds the parameters of Postgres that the archive needs. Values of the operator stay.
    pub(crate) fn add_parameters(
        data_dir: &Path,
        stanza: &str,
        parameters: &mut BTreeMap<String, String>,
        recovery: &mut BTreeMap<String, String>,
    ) {
        let (archive, restore) = archive_parameters(data_dir, stanza);
        let mut add = |name: &str, value: String| {
            parameters.entry(name.to_owned()).or_insert(value);
        };
        add("archive_mode", "on".to_owned());
        add("archive_timeout", "60s".to_owned());
        add("archive_command", archive);
        recovery.entry("restore_command".to_owned()).or_insert(restore);
    }
}

/// The file with the settings of pgBackRest. matriarch writes it.
#[must_use]
pub fn pgbackrest_file(data_dir: &Path) -> PathBuf {
    let mut path = data_dir.as_os_str().to_owned();
    path.push(".backup");
    PathBuf::from(path).join("pgbackrest.conf")
}

/// Returns the values of `archive_command` and `restore_command`.
#[must_use]
pub fn archive_parameters(data_dir: &Path, stanza: &str) -> (String, String) {
    let file = quoted(&pgbackrest_file(data_dir).display().to_string());
    let tool = format!("pgbackrest --config={file} --stanza={}", quoted(stanza));
    (format!("{tool} archive-push %p"), format!("{tool} archive-get %f \"%p\""))
}

/// Quotes a word for the shell. Postgres replaces `%p` and others, so `%` is doubled.
fn quoted(word: &str) -> String {
    shlex::try_quote(word).map_or_else(|_| word.to_owned(), |word| word.replace('%', "%%"))
}

/// Returns the wrong values of the section.
pub(crate) fn problems(document: &YamlNode) -> Vec<Problem> {
    let given = |key: &str| {
        let path = format!("backup.{key}");
        Some((document.at(&path)?.place.clone(), read::text(document, &path)?, path))
    };
    let mut problems = Vec::new();
    for key in ["schedule", "incremental_schedule", "verify_schedule"] {
        if let Some((place, text, path)) = given(key)
            && CronSchedule::read(&text).is_none()
        {
            let advice =
                "write minute, hour, day, month and weekday, such as \"0 2 * * *\" for each night at 2:00";
            problems.push(Problem::error(
                &place,
                &path,
                format!("is {text:?}, which is no schedule"),
                advice,
            ));
        }
    }
    if let Some((place, text, path)) = given("repository")
        && Repository::read(&text).is_none()
    {
        let advice = "write the path of a directory, or s3://BUCKET/PATH";
        problems.push(Problem::error(&place, &path, format!("is {text:?}, which is no storage"), advice));
    }
    let mode = document.at(ARCHIVE_MODE).and_then(|node| Some((&node.place, node.as_text()?)));
    if let Some((place, text)) = mode
        && given("repository").is_some()
        && quantity::boolean(text) == Some(false)
    {
        let found = "is off, but the section backup needs the archive";
        problems.push(Problem::error(place, ARCHIVE_MODE, found, "remove it, or the section backup"));
    }
    problems
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::problem::ValueOrigin;

    fn read(section: &serde_json::Value) -> (Option<BackupConfig>, Vec<String>) {
        let tree = YamlNode::from_json(&json!({"backup": section}), &ValueOrigin::Document);
        (BackupConfig::read(&tree), problems(&tree).iter().map(ToString::to_string).collect())
    }

    #[test]
    fn a_repository_is_enough() {
        let (backup, problems) = read(&json!({"repository": "s3://backups/demo/"}));
        let backup = backup.unwrap();
        let there = Repository::S3 { bucket: "backups".to_owned(), path: "/demo".to_owned() };
        assert_eq!((backup.repository, problems), (there, vec![]));
        let now: ZonedDateTime = "2026-12-24T01:59:00+00:00[UTC]".parse().unwrap();
        assert_eq!(backup.schedule.last(&now).unwrap().to_string(), "2026-12-23T02:00:00+00:00[UTC]");
    }

    #[test]
    fn wrong_values_are_named() {
        let (_, problems) = read(&json!({"repository": "backups", "schedule": "every night"}));
        assert!(problems.len() == 2 && problems[0].contains("0 2 * * *"), "{problems:?}");
    }

    #[test]
    fn backups_without_an_archive_are_refused() {
        for off in [json!("off"), json!(false)] {
            let document = json!({
                "backup": {"repository": "/backups"},
                "postgresql": {"parameters": {"archive_mode": off}},
            });
            let problems = problems(&YamlNode::from_json(&document, &ValueOrigin::Document));
            assert!(problems.len() == 1 && problems[0].path == ARCHIVE_MODE, "{problems:?}");
        }
    }

    #[test]
    fn the_archive_needs_no_other_setting() {
        let (mut parameters, mut recovery) = (BTreeMap::new(), BTreeMap::new());
        parameters.insert("archive_timeout".to_owned(), "5min".to_owned());
        BackupConfig::add_parameters(Path::new("/my data/100%"), "demo", &mut parameters, &mut recovery);
        assert_eq!(parameters["archive_timeout"], "5min");
        let archive =
            "pgbackrest --config='/my data/100%%.backup/pgbackrest.conf' --stanza=demo archive-push %p";
        assert_eq!(parameters["archive_command"], archive);
        assert!(recovery["restore_command"].ends_with("archive-get %f \"%p\""));
    }
}
