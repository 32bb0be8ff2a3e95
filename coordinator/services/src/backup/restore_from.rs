//! `--generate-config --restore-from`: makes the configuration of a new cluster that begins with the data and the
//! settings in a repository. Each member gets the same bootstrap method, so none runs `initdb`.

use std::collections::BTreeMap;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use matriarch_api::backups::BackupCatalog;
use matriarch_api::user_time::{self, Direction};
use matriarch_api::wall_clock::unix_time;
use matriarch_config::{NewNode, Repository, repository_option};
use matriarch_data_dir::{device_of, free_space, is_empty};
use matriarch_dcs::Lsn;
use matriarch_os::program::Program;
use matriarch_postgres::{Paths, files, parameters, paths};
use serde_json::{Map, Value, json};

use super::archive_gaps::ArchivedSegments;
use super::pgbackrest::{PgBackRest, read_credentials};
use super::saved_settings::SavedSettings;
use super::target::{
    RecoveryTarget, RestorePlan, {self},
};
use super::tool::SHORT_TIMEOUT;
use super::{ownership, pgbackrest_conf};

/// The options of the command line.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct RestoreFromArgs {
    /// A new cluster gets the data and the settings of the backups in this directory or s3://BUCKET/PATH
    #[arg(long, value_name = "REPOSITORY", value_parser = repository)]
    pub restore_from: Option<Repository>,
    /// With --restore-from: replace the lost cluster, with its backups, pools and alerts [default: make a copy]
    #[arg(long, requires = "restore_from")]
    replace: bool,
    /// With --restore-from: a time, an LSN or point:NAME [default: the end of the archive]
    #[arg(long, requires = "restore_from", value_name = "TARGET")]
    to: Option<String>,
    /// With --restore-from: begin with this backup [default: the newest one before the target]
    #[arg(long, requires = "restore_from", value_name = "ID")]
    backup: Option<String>,
    /// With --restore-from: end at a WAL segment that is missing in the archive, and lose the later ones
    #[arg(long, requires = "restore_from", conflicts_with = "to")]
    stop_at_gap: bool,
    /// With --restore-from: a file with options of pgBackRest, such as the keys, the endpoint and the pass phrase
    #[arg(long, requires = "restore_from", value_name = "FILE")]
    credentials_file: Option<PathBuf>,
    /// With --restore-from: the name of the cluster in the repository [default: --scope]
    #[arg(long, requires = "restore_from")]
    stanza: Option<String>,
    /// With --restore-from: read a bucket with versions as it was at this time, such as "2026-12-24 17:45:00+00"
    #[arg(long, requires = "restore_from", value_name = "TIME")]
    repository_time: Option<String>,
}

fn repository(text: &str) -> Result<Repository, String> {
    Repository::read(text)
        .ok_or_else(|| "specify the absolute path of a directory, or s3://BUCKET/PATH".to_owned())
}

impl RestoreFromArgs {
    /// Reads the times among the options, and prints how it has understood them.
    ///
    /// # Errors
    /// If one is not a time.
    pub fn with_times_read(&self) -> anyhow::Result<Self> {
        let (mut read, now) = (self.clone(), user_time::now());
        if let Some(to) = &mut read.to {
            let (target, understood) = user_time::restore_target(to, &now)?;
            understood.iter().for_each(|line| eprintln!("{line}"));
            *to = target;
        }
        if let Some(text) = &mut read.repository_time {
            let time = user_time::read(text, Direction::Past, &now)?;
            eprintln!("{}", user_time::understood(text, &time));
            // pgBackRest takes no fraction of a second.
            *text = time.timestamp().strftime("%Y-%m-%d %H:%M:%S+00").to_string();
        }
        Ok(read)
    }

    /// Returns the settings of pgBackRest for the restore into `data_dir`.
    ///
    /// # Errors
    /// If the file with the keys cannot be read, or pgBackRest is too old for the options.
    pub async fn conf(&self, repository: &Repository, data_dir: &Path) -> anyhow::Result<String> {
        let lock = matriarch_config::backup_folder(data_dir).join("lock").display().to_string();
        let mut options = pgbackrest_conf::location(1, repository);
        options.extend([("log-level-file".to_owned(), "off".to_owned()), ("lock-path".to_owned(), lock)]);
        if let Some(time) = &self.repository_time {
            // An older version would only warn about the option in a file, and read the bucket as it is now.
            let help = Program::new("pgbackrest").args(["help", "restore"]).succeed(SHORT_TIMEOUT).await?;
            ensure!(
                help.text().contains("repo-target-time"),
                "--repository-time needs pgBackRest 2.54: upgrade it"
            );
            options.extend([("repo-target-time".to_owned(), time.clone())]);
        }
        Ok(pgbackrest_conf::global_section(
            &read_credentials(self.credentials_file.clone()).await?,
            options,
            &[1],
        )?)
    }

    /// Reads the repository with the settings in `conf`, checks this host, and completes the node.
    ///
    /// # Errors
    /// If the restore cannot succeed here. The text says what to do.
    pub async fn complete(
        &self,
        repository: &Repository,
        conf: &Path,
        node: &mut NewNode,
    ) -> anyhow::Result<()> {
        let stanza = self.stanza.clone().unwrap_or_else(|| node.scope.clone());
        let mut tool = PgBackRest::for_reading(conf.to_owned(), stanza.clone(), repository.to_string());
        let time = self.to.as_deref().and_then(|to| to.parse::<jiff::Timestamp>().ok());
        let found = tool
            .choose_version(self.backup.as_deref(), time.map(|time| time.as_second().unsigned_abs()))
            .await?;
        let Some((version, backups)) = found.filter(|(_, backups)| !backups.is_empty()) else {
            bail!(
                "{repository} has no backup of a cluster {stanza}: check the location, and name the cluster \
                 with --scope. If objects were deleted in a versioned bucket, add --repository-time"
            );
        };
        let paths = choose_programs(node, &version).await?;
        ensure!(is_empty(&paths)?, "{} is not empty: move it away", paths.data_dir.display());
        let saved = SavedSettings::newest(&tool, &backups, |error| eprintln!("{error:#}")).await?.context(
            "no backup has the settings of the cluster, so matriarch has not made them: restore with bootstrap.method",
        )?;
        let asked = (Some(self.to.as_deref().unwrap_or("latest")), self.backup.as_deref());
        let known = BackupCatalog { backups, ..BackupCatalog::default() };
        let plan = target::plan_without_damage(asked, &known, &saved.timelines, unix_time())
            .map_err(anyhow::Error::msg)?;
        let is_complete = self.check_archive(&tool, &saved, &plan).await?;
        check_certificates(&saved.document)?;
        let tablespaces = tool.details(&plan.backup.label).await?.tablespace.unwrap_or_default();
        let mut sizes: BTreeMap<PathBuf, u64> =
            tablespaces.into_iter().map(|one| (one.destination, 0)).collect();
        sizes.extend(saved.sizes.iter().map(|(place, size)| (paths.data_dir.join(place), *size)));
        check_places(&sizes)?;
        let wal_dir = saved.wal_dir.clone().filter(|place| {
            let obstacle = check_places(&BTreeMap::from([(place.clone(), 0)])).err();
            obstacle.inspect(|why| eprintln!("the WAL stays in the data directory, because {why}")).is_none()
        });
        let former_owner =
            if self.replace { ownership::check_lost(&tool, &saved, node).await? } else { None };
        let command = restore_command(conf, &stanza, &paths.data_dir, &plan, wal_dir.as_deref())?;
        // Postgres needs the directory of a tablespace that is newer than the backup.
        for place in sizes.keys().filter(|place| !place.starts_with(&paths.data_dir)) {
            let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(place);
            created.with_context(|| format!("creating {}", place.display()))?;
        }
        eprintln!(
            "the cluster is restored from the backup {} to {}",
            plan.backup.label,
            asked.0.unwrap_or_default()
        );

        let mut dcs = shared_settings(&saved);
        if self.replace {
            eprintln!("it replaces the lost cluster, and takes over its backups, pools and alerts");
            self.take_over_repositories(&mut dcs, repository, (&tool, conf), &stanza).await?;
            set(&mut dcs, &["backup", "replaces"], json!(former_owner));
        } else {
            matriarch_member::settings::owned::note_original(&mut dcs, repository, &stanza);
            eprintln!(
                "it is a copy, which only reads the repository, and lacks these settings: {}. If it must replace a \
                 lost cluster, add --replace",
                matriarch_member::settings::owned::make_copy(&mut dcs).join(", ")
            );
        }
        describe_access(&dcs, &saved);
        let mut postgresql = json!({"authentication": {
            "superuser": {"username": saved.superuser}, "replication": {"username": saved.replication},
        }});
        set(&mut dcs, &["postgresql", "pg_hba"], hba_rules(&saved, node).into());
        if let Some(place) = wal_dir {
            set(&mut postgresql, &["basebackup"], json!([{"waldir": place}]));
        }
        let mut method = json!({"command": command, "keep_existing_recovery_conf": true, "no_params": true});
        if is_complete && matches!(plan.target, RecoveryTarget::Time(_)) {
            set(&mut method, &["stop_at_end_of_archive"], true.into());
        }
        let bootstrap = json!({"method": "pgbackrest", "pgbackrest": method, "dcs": dcs});
        node.restored = Some(json!({"bootstrap": bootstrap, "postgresql": postgresql}));
        Ok(())
    }

    /// Checks that the archive has the WAL of the plan. Without a target, Postgres would end at a gap and not say so.
    /// Returns true if there is no gap after the backup.
    async fn check_archive(
        &self,
        tool: &PgBackRest,
        saved: &SavedSettings,
        plan: &RestorePlan,
    ) -> anyhow::Result<bool> {
        let (backup, present) = (&plan.backup, saved.timelines.of(plan.timeline));
        let archived = ArchivedSegments::new(tool.segments(Lsn(backup.start_lsn)).await?, saved.segment_size);
        if let Some(gap) = archived.gap_in(backup) {
            bail!("{gap}, so the backup {} cannot be used: name another one with --backup", backup.label);
        }
        let reach = archived.reach(present, backup);
        match (&plan.target, archived.gaps(present, std::slice::from_ref(backup)).first()) {
            (RecoveryTarget::Lsn(lsn), _) if *lsn >= reach => {
                bail!("the archive ends at {reach}: choose an earlier LSN")
            }
            (RecoveryTarget::Latest, Some(gap)) if !self.stop_at_gap => {
                bail!(
                    "{gap}: restore from the other repository, or discard everything after {reach} with --stop-at-gap"
                )
            }
            (_, gap) => Ok(gap.inspect(|gap| eprintln!("{gap}")).is_none()),
        }
    }

    /// Returns the second repository, if another cluster was restored from it. Postgres would give the new timeline
    /// a number that this archive has already.
    async fn later_second_repository(
        &self,
        dcs: &Value,
        (first, conf): (&PgBackRest, &Path),
        stanza: &str,
    ) -> anyhow::Result<Option<Repository>> {
        let second = dcs.pointer("/backup/second_repository").and_then(Value::as_str);
        let Some(second) = second.and_then(Repository::read) else { return Ok(None) };
        let mut options = pgbackrest_conf::location(2, &second);
        let given = dcs.pointer("/backup/options").and_then(Value::as_object).into_iter().flatten();
        let text_of = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
        options.extend(given.map(|(name, value)| (name.clone(), text_of(value))));
        let credentials = read_credentials(self.credentials_file.clone()).await?;
        let file = conf.with_extension("second");
        files::write(&file, pgbackrest_conf::global_section(&credentials, options, &[2])?.as_bytes(), 0o600)?;
        let tool = PgBackRest::for_reading(file.clone(), stanza.to_owned(), second.to_string()).into_second();
        let theirs = tool.last_timeline().await;
        files::remove(&file)?;
        Ok((theirs? > first.last_timeline().await?).then_some(second))
    }

    /// Lets the backups of the new cluster go on in this repository, and in the second one if that is safe.
    async fn take_over_repositories(
        &self,
        dcs: &mut Value,
        repository: &Repository,
        first: (&PgBackRest, &Path),
        stanza: &str,
    ) -> anyhow::Result<()> {
        let second =
            dcs.pointer("/backup/second_repository").and_then(Value::as_str).and_then(Repository::read);
        if second.as_ref() == Some(repository) {
            eprintln!("the second repository is now the only one: set backup.second_repository again later");
            let all = dcs.pointer("/backup/options").and_then(Value::as_object).cloned().unwrap_or_default();
            let options = all.into_iter().filter_map(|(name, value)| match repository_option(&name) {
                Some((2, option)) => Some((format!("repo1-{option}"), value)),
                Some(_) => None,
                None => Some((name, value)),
            });
            set(dcs, &["backup", "options"], options.collect::<Map<_, _>>().into());
            set(dcs, &["backup", "second_repository"], Value::Null);
        }
        let mut place = repository.to_string();
        if let Some(time) = &self.repository_time {
            // Nothing can be built on the objects as they are now.
            place = format!(
                "{}/after-{}",
                place.trim_end_matches('/'),
                time.replace(|letter: char| !letter.is_ascii_digit(), "")
            );
            eprintln!("new backups go to {place}");
        }
        set(dcs, &["backup", "repository"], place.into());
        set(dcs, &["backup", "stanza"], stanza.into());
        set(
            dcs,
            &["backup", "credentials_file"],
            json!(self.credentials_file.as_ref().map(std::path::absolute).transpose()?),
        );
        // The second repository may be gone too. The leader then says so.
        if let Ok(Some(second)) = self.later_second_repository(dcs, first, stanza).await {
            eprintln!(
                "the second repository {second} has a later timeline, so it is left out: if you want its data, restore \
                 from it. Otherwise set backup.second_repository to a new location"
            );
            set(dcs, &["backup", "second_repository"], Value::Null);
            if let Some(options) = dcs.pointer_mut("/backup/options").and_then(Value::as_object_mut) {
                options.retain(|name, _| repository_option(name).is_none_or(|(number, _)| number == 1));
            }
        }
        Ok(())
    }
}

/// Returns the shared settings of the new cluster.
fn shared_settings(saved: &SavedSettings) -> Value {
    let mut dcs = saved.document.clone();
    set(&mut dcs, &["pause"], Value::Null);
    if !saved.libraries.is_empty() {
        set(
            &mut dcs,
            &["postgresql", "parameters", "shared_preload_libraries"],
            saved.libraries.clone().into(),
        );
    }
    if let Some(slots) = dcs.get_mut("slots").and_then(Value::as_object_mut) {
        slots.retain(|name, slot| {
                let is_logical = slot.get("plugin").is_some();
                if is_logical {
                    eprintln!("the logical slot {name} is left out, because its consumer would skip changes: add it to slots again, and copy the data again");
                }
                !is_logical
            });
    }
    dcs
}

/// Prints the settings that run commands or admit clients without a password. A writer of the repository could have
/// added them.
fn describe_access(dcs: &Value, saved: &SavedSettings) {
    for (path, command) in matriarch_config::command_settings::commands(dcs) {
        eprintln!("the saved settings run a command: {} is {command}", path.escape_debug());
    }
    for rule in saved.hba.iter().filter(|rule| rule.split_whitespace().any(|word| word == "trust")) {
        eprintln!("a saved access rule does not require a password: {}", rule.escape_debug());
    }
    eprintln!("the repository does not have matriarch.users: add them to the file of each node again");
}

/// Sets a value below these keys. Null removes it.
fn set(document: &mut Value, keys: &[&str], value: Value) {
    let Some((key, rest)) = keys.split_first() else { return *document = value };
    if !document.is_object() {
        *document = Map::new().into();
    }
    let Some(section) = document.as_object_mut() else { return };
    if rest.is_empty() && value.is_null() {
        section.remove(*key);
    } else {
        set(section.entry(*key).or_insert(Value::Null), rest, value);
    }
}

/// Chooses the programs of the major version of the backups, and returns the paths of the node.
async fn choose_programs(node: &mut NewNode, version: &str) -> anyhow::Result<Paths> {
    let usual = matriarch_member::settings::programs::usual_directories(version);
    let named = std::env::var_os("PATRONI_POSTGRESQL_BIN_DIR").map(|dir| vec![Some(PathBuf::from(dir))]);
    let usual = || [node.bin_dir.clone()].into_iter().chain(usual.map(Some)).collect();
    for bin_dir in named.unwrap_or_else(usual) {
        let paths = Paths { bin_dir, ..Paths::new(&node.data_dir) };
        if parameters::installed_version(&paths)
            .await
            .is_ok_and(|found| (found / 10_000).to_string() == version)
        {
            node.bin_dir.clone_from(&paths.bin_dir);
            return Ok(paths);
        }
    }
    bail!(
        "the backups are of PostgreSQL {version}: install that version, or name it in PATRONI_POSTGRESQL_BIN_DIR"
    )
}

/// Checks that this host has the files for TLS that the shared settings name. Those in the data directory are restored.
fn check_certificates(document: &Value) -> anyhow::Result<()> {
    let parameters = document.pointer("/postgresql/parameters").and_then(Value::as_object);
    for (name, value) in parameters.into_iter().flatten() {
        let file = Path::new(value.as_str().unwrap_or_default());
        if name.starts_with("ssl_") && name.ends_with("_file") && file.is_absolute() {
            ensure!(file.try_exists()?, "{} is missing, and {name} needs it: create it", file.display());
        }
    }
    Ok(())
}

/// Checks that each directory is empty, can be written, and has room for this many bytes.
fn check_places(sizes: &BTreeMap<PathBuf, u64>) -> anyhow::Result<()> {
    let mut needed = BTreeMap::new();
    for (place, size) in sizes {
        if let Some(why) = paths::obstacle("a directory of the cluster", place) {
            bail!(why);
        }
        ensure!(is_empty(&Paths::new(place))?, "{} is not empty: move it away", place.display());
        let (bytes, free) = (needed.entry(device_of(place)?).or_insert(0_u64), free_space(place)?);
        *bytes = bytes.saturating_add(*size);
        ensure!(
            *bytes <= free,
            "{} needs {} MB, and {} MB are free: free up space",
            place.display(),
            *bytes >> 20,
            free >> 20
        );
    }
    Ok(())
}

/// Returns the command of the bootstrap method.
fn restore_command(
    conf: &Path,
    stanza: &str,
    data_dir: &Path,
    plan: &RestorePlan,
    wal_dir: Option<&Path>,
) -> anyhow::Result<String> {
    let mut options = vec![
        ("config", conf.display().to_string()),
        ("stanza", stanza.to_owned()),
        ("pg1-path", data_dir.display().to_string()),
        ("repo", "1".to_owned()),
    ];
    // Postgres takes each exit code below 126 for the end of the archive, also that of a storage that is down.
    let quoted: String =
        options.iter().map(|(name, value)| [" --", name, "=\"", value, "\""].concat()).collect();
    let get = format!("pgbackrest{} archive-get %f \"%p\"", quoted.replace('%', "%%"));
    options.push(("recovery-option", format!("restore_command={get} || exit $(($? == 1 ? 1 : 126))")));
    options.push(("set", plan.backup.label.clone()));
    options.extend(wal_dir.map(|place| ("link-map", format!("pg_wal={}", place.display()))));
    // The end of the archive may be on a timeline that is newer than the saved settings.
    for (name, value) in plan.parameters().into_iter().filter(|_| plan.target != RecoveryTarget::Latest) {
        match name.trim_start_matches("recovery_target_") {
            "timeline" => options.push(("target-timeline", value)),
            kind => options.extend([
                ("type", kind.to_owned()),
                ("target", value),
                ("target-action", "promote".to_owned()),
            ]),
        }
    }
    let words = options.iter().map(|(name, value)| Ok(format!("--{name}={}", shlex::try_quote(value)?)));
    Ok(format!("pgbackrest {} restore", words.collect::<anyhow::Result<Vec<_>>>()?.join(" ")))
}

/// Returns the saved access rules, and those that let the new members in. Rules with a host name come as late as they
/// can, because Postgres asks DNS about each client that reaches one.
fn hba_rules(saved: &SavedSettings, node: &NewNode) -> Vec<String> {
    let SavedSettings { superuser, replication, password_encryption: method, .. } = saved;
    let mut hosts: Vec<&str> = node.others.iter().chain([&node.host]).map(String::as_str).collect();
    hosts.sort_unstable();
    let (mut rules, mut by_name) = (Vec::new(), Vec::new());
    for host in ["127.0.0.1", "::1"].into_iter().chain(hosts) {
        let (list, address) = match host.trim_matches(['[', ']']).parse::<std::net::IpAddr>() {
            Ok(ip) => (&mut rules, format!("{ip}/{}", if ip.is_ipv4() { 32 } else { 128 })),
            Err(_) => (&mut by_name, host.to_owned()),
        };
        let new = [
            format!("hostssl all \"{superuser}\" {address} {method}"),
            format!("hostssl replication \"{replication}\" {address} {method}"),
        ];
        list.extend(new.into_iter().filter(|rule| !saved.hba.contains(rule)));
    }
    let admits_members = |rule: &&String| {
        let mut words = rule.split_whitespace();
        matches!(words.next(), Some("local" | "hostnossl"))
            || words.any(|word| ["scram-sha-256", "md5", "trust"].contains(&word))
    };
    let harmless = saved.hba.iter().take_while(admits_members).count();
    rules.extend(
        saved
            .hba
            .iter()
            .take(harmless)
            .cloned()
            .chain(by_name)
            .chain(saved.hba.iter().skip(harmless).cloned()),
    );
    rules
}
