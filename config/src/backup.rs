//! The section `backup` of the shared settings: where the backups are, and when they are made.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use croner::Cron;
use jiff::ZonedDateTime;

use crate::drill::DrillSettings;
use crate::dump::DumpSettings;
use crate::problem::Problem;
use crate::quoting::shell_word;
use crate::tree::YamlNode;
use crate::{pgbackrest_options, quantity, read};

/// When a full backup is made, if the settings do not say it: each night at 2 o'clock.
const NIGHTLY: &str = "0 2 * * *";
/// When the backups are verified, if the settings do not say it.
const VERIFY: &str = "0 5 * * *";
/// The path of `archive_mode`. It must not be off, because backups need the archive.
const ARCHIVE_MODE: &str = "postgresql.parameters.archive_mode";
/// The default of `archive_timeout`. With 10 s for archiving, a lost host loses at most a minute of WAL.
const ARCHIVE_TIMEOUT: &str = "50s";
/// Gives a backup about a tenth of the CPU time of one busy session. With 19 it would be 1.5 percent, and
/// a backup on a host that is always busy would hardly advance.
const NICE: u8 = 10;
const DAY: Duration = Duration::from_secs(24 * 3600);

/// The backups of a cluster.
#[derive(Debug, Clone, PartialEq)]
pub struct BackupConfig {
    /// The storage.
    pub repository: Repository,
    /// Another storage, which gets the WAL and backups of its own.
    pub second: Option<SecondRepository>,
    /// The logical dumps.
    pub dump: Option<DumpSettings>,
    /// The name of this cluster in the storage.
    pub stanza: String,
    /// The ID of the former owner of the repository.
    pub replaces: Option<String>,
    /// The commands of another tool than pgBackRest.
    pub commands: Option<BackupCommands>,
    /// True if pgBackRest reads the files from a standby, if there is one that it can reach.
    pub from_replica: bool,
    /// The value for `nice -n` of backups, verifications and drills, from 0 to 19.
    pub nice: u8,
    /// The restore drills.
    pub drill: DrillSettings,
    /// The times of full backups.
    pub schedule: CronSchedule,
    /// The times of incremental backups, if there are any.
    pub incremental_schedule: Option<CronSchedule>,
    /// The times at which the backups are verified.
    pub verify_schedule: CronSchedule,
    /// How long a full backup is kept, with the WAL since then. At least one is always kept.
    pub retention: Duration,
    /// A file on each host with the keys of the storage: options of pgBackRest, or variables for
    /// the commands.
    pub credentials_file: Option<PathBuf>,
    /// Additional options of pgBackRest.
    pub options: BTreeMap<String, String>,
}

/// The second storage of backups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SecondRepository {
    /// Its place.
    pub repository: Repository,
    /// How long a full backup is kept there.
    pub retention: Duration,
}

/// Shell commands for a backup tool such as Barman or WAL-G.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupCommands {
    /// Archives a WAL file, as `archive_command`.
    pub archive: String,
    /// Fetches a WAL file, as `restore_command`.
    pub fetch: String,
    /// Makes a full backup.
    pub backup: String,
    /// Prints the backups as JSON.
    pub list: String,
    /// Restores the backup `$BACKUP` into `$DIRECTORY`.
    pub restore: String,
    /// Removes old backups.
    pub expire: Option<String>,
    /// Fails if the repository is damaged.
    pub verify: Option<String>,
}

/// The keys of `backup.commands` that must be set.
const COMMANDS: [&str; 5] = ["archive", "fetch", "backup", "list", "restore"];

impl BackupCommands {
    fn read(document: &YamlNode) -> Option<Self> {
        let text = |key: &str| read::text(document, &format!("backup.commands.{key}"));
        let [archive, fetch, backup, list, restore] = COMMANDS.map(text);
        let (expire, verify) = (text("expire"), text("verify"));
        Some(Self {
            archive: archive?,
            fetch: fetch?,
            backup: backup?,
            list: list?,
            restore: restore?,
            expire,
            verify,
        })
    }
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
    pub(crate) fn read(text: &str) -> Option<Self> {
        Cron::from_str(text).ok().map(Self)
    }

    /// Returns the last scheduled time up to `now`. `None` if the schedule never happens.
    #[must_use]
    pub fn last(&self, now: &ZonedDateTime) -> Option<ZonedDateTime> {
        self.0.find_previous_occurrence(now, true).ok()
    }

    /// Returns the first scheduled time after this one. `None` if the schedule never happens.
    #[must_use]
    pub fn next(&self, after: &ZonedDateTime) -> Option<ZonedDateTime> {
        self.0.find_next_occurrence(after, false).ok()
    }
}

impl std::fmt::Display for Repository {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Directory(path) => write!(f, "{}", path.display()),
            Self::S3 { bucket, path } => write!(f, "s3://{bucket}{path}"),
        }
    }
}

impl Repository {
    /// Reads the path of a directory, or `s3://BUCKET/PATH`.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        if text.contains(char::is_control) {
            return None;
        }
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
    pub(crate) fn read(document: &YamlNode, scope: &str) -> Option<Self> {
        let text = |key: &str| read::text(document, &format!("backup.{key}"));
        let schedule = |key: &str| text(key).and_then(|text| CronSchedule::read(&text));
        let (repository, commands) =
            (Repository::read(&text("repository")?)?, BackupCommands::read(document));
        let retention = read::seconds(document, "backup.retention").unwrap_or(DAY * 14).max(DAY);
        let second = text("second_repository").and_then(|text| Repository::read(&text));
        let second = second.filter(|second| *second != repository && commands.is_none());
        let second_retention = read::seconds(document, "backup.second_retention").unwrap_or(retention);
        let all = read::texts(document, "backup.options");
        let mut options = all.clone();
        options.retain(|name, _| pgbackrest_options::refusal(name, &all, second.is_some()).is_none());
        Some(Self {
            repository,
            second: second
                .map(|repository| SecondRepository { repository, retention: second_retention.max(DAY) }),
            dump: DumpSettings::read(document),
            stanza: text("stanza").unwrap_or_else(|| scope.to_owned()),
            replaces: text("replaces"),
            commands,
            from_replica: read::boolean(document, "backup.from_replica", false),
            nice: read::integer(document, "backup.nice")
                .and_then(|nice| nice.try_into().ok())
                .unwrap_or(NICE),
            drill: DrillSettings::read(document),
            schedule: schedule("schedule").or_else(|| CronSchedule::read(NIGHTLY))?,
            incremental_schedule: schedule("incremental_schedule"),
            verify_schedule: schedule("verify_schedule").or_else(|| CronSchedule::read(VERIFY))?,
            retention,
            credentials_file: text("credentials_file").map(PathBuf::from),
            options,
        })
    }

    /// Adds the parameters of Postgres that the archive needs. Values of the operator stay.
    pub(crate) fn add_parameters(
        &self,
        data_dir: &Path,
        parameters: &mut BTreeMap<String, String>,
        recovery: &mut BTreeMap<String, String>,
    ) {
        let (archive, restore) = self.archive_commands(data_dir);
        let mut add = |name: &str, value: String| {
            parameters.entry(name.to_owned()).or_insert(value);
        };
        add("archive_mode", "on".to_owned());
        add("archive_timeout", ARCHIVE_TIMEOUT.to_owned());
        add("archive_command", archive);
        recovery.entry("restore_command".to_owned()).or_insert(restore);
    }

    /// Returns the values of `archive_command` and `restore_command`.
    #[must_use]
    pub fn archive_commands(&self, data_dir: &Path) -> (String, String) {
        // Postgres replaces `%p` and others, so `%` is doubled.
        if let Some(commands) = &self.commands {
            let prefix = self.shell_prefix().replace('%', "%%");
            return (
                format!("{prefix}{}", commands.archive.trim()),
                format!("{prefix}{}", commands.fetch.trim()),
            );
        }
        self.pgbackrest_commands(&pgbackrest_file(data_dir))
    }

    /// Returns the values of `archive_command` and `restore_command` for pgBackRest with these settings.
    #[must_use]
    pub fn pgbackrest_commands(&self, file: &Path) -> (String, String) {
        let file = shell_word(&file.display().to_string());
        let tool =
            format!("pgbackrest --config={file} --stanza={}", shell_word(&self.stanza)).replace('%', "%%");
        (format!("{tool} archive-push %p"), format!("{tool} archive-get %f \"%p\""))
    }

    /// Returns the shell code before each of `backup.commands`. It sets `REPOSITORY`, `STANZA` and the
    /// variables in the file with the keys.
    #[must_use]
    pub fn shell_prefix(&self) -> String {
        let (repository, stanza) = (shell_word(&self.repository.to_string()), shell_word(&self.stanza));
        let file = self.credentials_file.as_ref().map(|file| shell_word(&file.display().to_string()));
        let keys = file.map(|file| format!(". {file}; ")).unwrap_or_default();
        format!("set -a; REPOSITORY={repository}; STANZA={stanza}; {keys}")
    }
}

/// The private folder beside the data directory, for the settings of pgBackRest and restored copies.
#[must_use]
pub fn backup_folder(data_dir: &Path) -> PathBuf {
    let mut path = data_dir.as_os_str().to_owned();
    path.push(".backup");
    PathBuf::from(path)
}

/// The file with the settings of pgBackRest. matriarch writes it.
#[must_use]
pub fn pgbackrest_file(data_dir: &Path) -> PathBuf {
    backup_folder(data_dir).join("pgbackrest.conf")
}

/// Returns the wrong values of the section.
pub(crate) fn problems(document: &YamlNode) -> Vec<Problem> {
    let given =
        |key: &str| Some((document.at(key)?.place.clone(), read::text(document, key)?, key.to_owned()));
    let mut problems = Vec::new();
    for key in [
        "backup.schedule",
        "backup.incremental_schedule",
        "backup.verify_schedule",
        "drill.schedule",
        "dump.schedule",
        "maintenance.schedule",
    ] {
        if let Some((place, text, path)) = given(key)
            && CronSchedule::read(&text).is_none()
        {
            let advice =
                "write minute, hour, day, month and weekday, such as \"0 2 * * *\" for each night at 2:00";
            problems.push(Problem::error(
                &place,
                &path,
                format!("is {text:?}, which is not a schedule"),
                advice,
            ));
        }
    }
    for (place, text, path) in ["backup.repository", "backup.second_repository"].into_iter().filter_map(given)
    {
        if Repository::read(&text).is_none() {
            let advice = "write the path of a directory, or s3://BUCKET/PATH";
            let found = format!("is {text:?}, which is not a repository");
            problems.push(Problem::error(&place, &path, found, advice));
        }
    }
    for (place, text, path) in ["drill.directory", "dump.directory"].into_iter().filter_map(given) {
        if !text.starts_with('/') {
            problems.push(Problem::error(
                &place,
                &path,
                format!("is {text:?}"),
                "write a path that begins with /",
            ));
        }
    }
    let first = given("backup.repository").and_then(|(_, text, _)| Repository::read(&text));
    for (place, text, path) in ["backup.second_repository", "dump.directory"].into_iter().filter_map(given) {
        if first.is_none() {
            problems.push(Problem::error(&place, &path, "needs backups", "set backup.repository too"));
        } else if first == Repository::read(&text) {
            problems.push(Problem::error(&place, &path, "is backup.repository", "use a different location"));
        }
    }
    let (options, second) = (read::texts(document, "backup.options"), given("backup.second_repository"));
    for name in options.keys() {
        if let Some(advice) = pgbackrest_options::refusal(name, &options, second.is_some()) {
            let path = format!("backup.options.{name}");
            problems.push(Problem::error(&document.place_of(&path), &path, "cannot be used", advice));
        }
    }
    if let Some((place, text, path)) = given("backup.stanza")
        && !text.chars().all(|letter| letter.is_ascii_alphanumeric() || "-_.".contains(letter))
    {
        problems.push(Problem::error(&place, &path, format!("is {text:?}"), "use letters, digits, - and _"));
    }
    let is_set = |key: &&str| given(&format!("backup.commands.{key}")).is_some();
    let (set, missing): (Vec<&str>, Vec<&str>) = COMMANDS.into_iter().partition(is_set);
    if let Some(commands) = document.at("backup.commands").filter(|_| !set.is_empty() && !missing.is_empty())
    {
        let found = format!("lacks {}", missing.join(", "));
        problems.push(Problem::error(
            &commands.place,
            "backup.commands",
            found,
            "add them, or remove the section",
        ));
    }
    if let Some((place, text, path)) = given("backup.from_replica")
        && quantity::boolean(&text) == Some(true)
        && !set.is_empty()
    {
        let found = "is on, but it works only with pgBackRest";
        problems.push(Problem::error(&place, &path, found, "remove it, or backup.commands"));
    }
    if let Some((place, _, path)) = second.filter(|_| !set.is_empty()) {
        problems.push(Problem::error(
            &place,
            &path,
            "works only with pgBackRest",
            "remove it, or backup.commands",
        ));
    }
    let mode = document.at(ARCHIVE_MODE).and_then(|node| Some((&node.place, node.as_text()?)));
    if let Some((place, text)) = mode
        && given("backup.repository").is_some()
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
        (BackupConfig::read(&tree, "demo"), problems(&tree).iter().map(ToString::to_string).collect())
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
    fn the_priority_is_low_unless_it_is_set() {
        assert_eq!(read(&json!({"repository": "/b"})).0.unwrap().nice, 10);
        assert_eq!(read(&json!({"repository": "/b", "nice": 0})).0.unwrap().nice, 0);
    }

    #[test]
    fn wrong_values_are_named() {
        let (_, problems) = read(&json!({"repository": "backups", "schedule": "every night"}));
        assert!(problems.len() == 2 && problems[0].contains("0 2 * * *"), "{problems:?}");
        let (_, problems) = read(&json!({"repository": "/b", "commands": {"archive": "a", "fetch": "f"}}));
        assert!(problems.len() == 1 && problems[0].contains("lacks backup, list, restore"), "{problems:?}");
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
        let backup = read(&json!({"repository": "/backups"})).0.unwrap();
        backup.add_parameters(Path::new("/my data/100%"), &mut parameters, &mut recovery);
        assert_eq!(parameters["archive_timeout"], "5min");
        let archive =
            "pgbackrest --config='/my data/100%%.backup/pgbackrest.conf' --stanza=demo archive-push %p";
        assert_eq!(parameters["archive_command"], archive);
        assert!(recovery["restore_command"].ends_with("archive-get %f \"%p\""));
    }
}
