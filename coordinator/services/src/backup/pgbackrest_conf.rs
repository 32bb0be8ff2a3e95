//! The text of the settings of pgBackRest.

use std::time::Duration;

use matriarch_config::quoting::{Unquotable, pgbackrest_line};
use matriarch_config::{BackupConfig, Repository, repository_option};
use matriarch_member::settings::Settings;

use super::archive_gate;

/// Returns the options that name the place of the repository with this number.
pub(super) fn location(number: u32, repository: &Repository) -> Vec<(String, String)> {
    let options = match repository {
        Repository::Directory(path) => vec![("path", path.display().to_string())],
        Repository::S3 { bucket, path } => {
            vec![("type", "s3".to_owned()), ("s3-bucket", bucket.clone()), ("path", path.clone())]
        }
    };
    options.into_iter().map(|(name, value)| (format!("repo{number}-{name}"), value)).collect()
}

fn name_in(line: &str) -> Option<String> {
    Some(line.split_once('=')?.0.trim().to_owned())
}

/// Returns the section `[global]` for the repositories with these numbers. pgBackRest refuses an option that is set
/// twice, so the lines of `credentials` go first, then the first of each name in `options`.
pub(super) fn global_section(
    credentials: &str,
    options: Vec<(String, String)>,
    numbers: &[u32],
) -> Result<String, Unquotable> {
    let is_wanted = |name: &str| repository_option(name).is_none_or(|(number, _)| numbers.contains(&number));
    let given = credentials.lines().filter(|line| name_in(line).is_none_or(|name| is_wanted(&name)));
    let given: Vec<String> = given.map(|line| format!("{line}\n")).collect();
    let mut names: Vec<String> = given.iter().filter_map(|line| name_in(line)).collect();
    let mut lines = vec!["[global]\n".to_owned()];
    for (name, value) in options {
        if is_wanted(&name) && !names.contains(&name) {
            lines.push(pgbackrest_line(&name, &value)?);
            names.push(name);
        }
    }
    lines.extend(given);
    if !names.iter().any(|name| name == "process-max") {
        // One process is limited by its CPU. The other cores stay free for the clients.
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        lines.push(format!("[global:restore]\nprocess-max={}\n", (cores / 2).clamp(2, 8)));
        lines.push(format!("[global:backup]\nprocess-max={}\n", (cores / 4).clamp(1, 8)));
    }
    Ok(lines.concat())
}

/// Returns the options of a repository that come from the section `backup`. `given` are the names of the operator's
/// options. With `retention-full` among them, it counts backups, as it does without matriarch.
fn repository(
    given: &[String],
    number: u32,
    place: &Repository,
    retention: Duration,
) -> Vec<(String, String)> {
    let (mut options, full) = (location(number, place), format!("repo{number}-retention-full"));
    // Most files of a database are small, and each one costs a sync or a request. Bundles exclude hard links.
    if !given.contains(&format!("repo{number}-hardlink")) {
        options.push((format!("repo{number}-bundle"), "y".to_owned()));
    }
    if !given.contains(&full) {
        options.push((format!("{full}-type"), "time".to_owned()));
        options.push((full, (retention.as_secs() / 86_400).to_string()));
    }
    options
}

/// Returns the settings for the repositories with these numbers. `credentials` is the text of
/// `backup.credentials_file`.
pub(super) fn text(
    settings: &Settings,
    backup: &BackupConfig,
    credentials: &str,
    numbers: &[u32],
) -> Result<String, Unquotable> {
    let folder = matriarch_config::backup_folder(&settings.paths.data_dir);
    let mut options: Vec<(String, String)> = backup.options.clone().into_iter().collect();
    let given: Vec<String> =
        backup.options.keys().cloned().chain(credentials.lines().filter_map(name_in)).collect();
    options.extend(repository(&given, 1, &backup.repository, backup.retention));
    options.extend(
        backup.second.iter().flat_map(|second| repository(&given, 2, &second.repository, second.retention)),
    );
    let defaults = [
        ("start-fast", "y".to_owned()),
        ("log-level-file", "off".to_owned()),
        ("lock-path", format!("{}/lock", folder.display())),
        ("spool-path", format!("{}/spool", folder.display())),
    ];
    options.extend(defaults.map(|(name, value)| (name.to_owned(), value)));
    // A level or a switch of the operator is meant for gzip, the default of pgBackRest.
    if !given.iter().any(|name| ["compress", "compress-level"].contains(&name.as_str())) {
        options.push(("compress-type".to_owned(), "zst".to_owned()));
    }
    // Only then does one repository get further WAL while the other fails.
    options.extend((numbers.len() > 1).then(|| ("archive-async".to_owned(), "y".to_owned())));
    let postgresql = &settings.node.postgresql;
    let server = [
        ("pg1-path", settings.paths.data_dir.display().to_string()),
        ("pg1-port", settings.server.port.to_string()),
        ("pg1-user", postgresql.roles.superuser.username.clone()),
        ("pg1-database", postgresql.database.clone()),
    ];
    let server =
        server.into_iter().chain(settings.socket_directory().map(|directory| ("pg1-socket-path", directory)));
    Ok(format!(
        "# Written by matriarch. Use the section backup of the cluster's settings.\n{}[global:archive-push]\n{}[{}]\n{}",
        global_section(credentials, options, numbers)?,
        pgbackrest_line("lock-path", &archive_gate::lock_path(&settings.paths).display().to_string())?,
        backup.stanza,
        server.map(|(name, value)| pgbackrest_line(name, &value)).collect::<Result<String, _>>()?
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_option_is_set_once_and_only_for_the_chosen_repositories() {
        let options =
            [("repo1-s3-region", "old"), ("repo2-path", "/b"), ("process-max", "4"), ("process-max", "1")];
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec();
        let text = global_section("repo1-s3-region = new\nrepo2-s3-key=k\n", options, &[1]).unwrap();
        assert_eq!(text, "[global]\nprocess-max=4\nrepo1-s3-region = new\n");
    }
}
