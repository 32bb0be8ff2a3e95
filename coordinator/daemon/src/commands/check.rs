//! `matriarch check` and `--validate-config`: report what would not work with a configuration
//! on this machine. `check` is stricter than the daemon, which starts even if Postgres cannot
//! read some settings.

use std::path::Path;

use matriarch_api::client::{ClientSettings, RestClient};
use matriarch_api::server::ServerSettings;
use matriarch_config::{ClusterConfig, NodeConfig, SettingsFile, StoreConfig, SynchronousMode};
use matriarch_member::settings;
use matriarch_member::settings::Settings;
use matriarch_member::settings::source::ConfigSource;
use matriarch_os::operator_command;
use matriarch_postgres::paths;

use crate::startup::data_dir_lock;

/// Prints all problems of a configuration. The exit status is 1 if it cannot be used.
///
/// # Errors
/// None. Problems of the configuration are printed.
pub async fn run(path: Option<&Path>) -> anyhow::Result<i32> {
    let (problems, node) = matriarch_config::examine(path, matriarch_config::process_environment());
    let exposed = matriarch_config::unprotected_settings(path, matriarch_config::process_environment());
    for found in [&problems, &exposed].into_iter().filter(|found| !found.0.is_empty()) {
        println!("{found}");
    }
    let mut usable = !problems.any_error();
    // Check this machine too, even if the configuration has other errors.
    if let Some(node) = node {
        match without_failover(&node) {
            Some(why) => println!("{why}"),
            None => println!("{}\n{}", failover_time(&node), fencing_time(&node)),
        }
        let (first, _) = ClusterConfig::from_document(&node.first_document());
        if node.site.is_some() {
            super::doctor::print_sites(&node).await;
        } else if first.synchronous.cross_site != matriarch_config::CrossSite::Any {
            println!(
                "synchronous_cross_site is set, but this node has no site: while it leads, a disaster can lose commits"
            );
        }
        for (key, address) in settings::ports_in_use(&node) {
            println!("{key}: {address} is in use now: that is expected if this node is running");
        }
        for found in super::doctor::start_problems(path, node).await {
            println!("{found}");
            usable = false;
        }
    }
    if usable {
        println!("{} can be used", path.map_or("the environment".into(), |path| path.display().to_string()));
    }
    Ok(i32::from(!usable))
}

/// Says why no member takes over if the leader's host dies: the embedded store then has no majority.
fn without_failover(node: &NodeConfig) -> Option<&'static str> {
    let Some(StoreConfig::Raft(raft)) = &node.store else { return None };
    let own = raft.self_addr.as_ref()?;
    match raft.partner_addrs.iter().filter(|partner| *partner != own).count() {
        0 => Some("the store has one member, so there is no failover if its host dies"),
        1 => Some(
            "the store has two members, so there is no failover if a host dies: add a witness on a third host \
             (the page Choosing a store)",
        ),
        _ => None,
    }
}

/// Says how long a new cluster with this configuration takes no writes if the leader's host dies.
fn failover_time(node: &NodeConfig) -> String {
    let document = node.first_document();
    let (cluster, _) = ClusterConfig::from_document(&document);
    let (ttl, timeout) = (cluster.ttl.as_secs(), cluster.failover.failure_timeout);
    let why = match cluster.synchronous.mode {
        SynchronousMode::Off => "synchronous_mode is off",
        _ if timeout.is_zero() => "failure_timeout is 0",
        _ if timeout >= cluster.ttl => "failure_timeout is not less than ttl",
        _ => {
            let seconds = timeout.as_secs_f64() + 1.0;
            return format!(
                "if the leader's host dies, a new cluster takes writes again after about {seconds} s; with two members or a member of Patroni, after about {ttl} s"
            );
        }
    };
    format!(
        "if the leader's host dies, a new cluster takes writes again after about {ttl} s (ttl), because {why}"
    )
}

/// Says when a standby takes over in a new cluster if the leader's daemon freezes.
fn fencing_time(node: &NodeConfig) -> String {
    let (cluster, _) = ClusterConfig::from_document(&node.first_document());
    let ttl = cluster.ttl.as_secs();
    let when = match cluster.failover.failure_timeout.as_secs_f64() {
        _ if !node.matriarch.remote_fencing => {
            format!("{ttl} s (ttl), because matriarch.remote_fencing is off")
        }
        0.0 => format!("{ttl} s (ttl), because failure_timeout is 0"),
        seconds if seconds >= cluster.ttl.as_secs_f64() => {
            format!("{ttl} s (ttl), because failure_timeout is not less than ttl")
        }
        seconds => format!(
            "{} s, if it reaches the UDP port of restapi.connect_address; otherwise after about {ttl} s",
            seconds + 0.5
        ),
    };
    format!("if the leader's daemon freezes, a standby takes over after about {when}")
}

/// Returns one line for each certificate, command or directory of the settings that cannot be used.
pub(super) fn check_files(settings: &Settings) -> Vec<String> {
    let mut found = Vec::new();
    let (server, client) =
        (ServerSettings::from(&settings.node.restapi), ClientSettings::for_peers(&settings.node.ctl));
    found.extend(
        matriarch_api::server::check_settings(&server).err().map(|error| format!("restapi: {error}")),
    );
    found.extend(RestClient::new(&client).err().map(|error| format!("ctl: {error}")));
    if let (Some(files), Some(_)) = (&server.tls, &settings.node.restapi.certfile) {
        found.extend(matriarch_api::tls::refused_handshake(files, &client.tls));
    }
    found.extend(data_dir_lock::obstacle(&settings.paths));
    if let Some(Err(problem)) = settings.node.matriarch.settings_file.as_deref().map(SettingsFile::read) {
        found.push(format!("{problem:#}"));
    }
    let postgres = &settings.postgres;
    let commands =
        [("pre_promote", &postgres.commands.pre_promote), ("before_stop", &postgres.commands.before_stop)];
    let commands = commands.into_iter().filter_map(|(key, line)| Some((key.to_owned(), line.as_deref()?)));
    let callbacks =
        postgres.commands.callbacks.iter().map(|(name, line)| (format!("callbacks.{name}"), line.as_str()));
    found.extend(
        commands
            .chain(callbacks)
            .filter_map(|(key, line)| operator_command::refusal(&format!("postgresql.{key}"), line)),
    );
    let test = postgres.hooks.smoke_test.as_ref().and_then(|test| test.command.as_deref());
    let hooks = [("event_command", postgres.hooks.event_command.as_deref()), ("smoke_test.command", test)];
    let hooks = hooks.into_iter().filter_map(|(key, line)| Some((format!("matriarch.{key}"), line?)));
    found.extend(hooks.filter_map(|(key, line)| operator_command::refusal(&key, line)));
    found.extend(paths::obstacles(&settings.paths, &postgres.parameters));
    found.extend(
        check_directories(&settings.node).iter().filter_map(|(key, place)| paths::obstacle(key, place)),
    );
    found
}

/// The directories to which the daemon writes, if the configuration names them.
fn check_directories(node: &NodeConfig) -> Vec<(&'static str, &Path)> {
    let pgpass = node.postgresql.pgpass.parent().map(|folder| ("postgresql.pgpass", folder));
    let log = node.log.dir.as_deref().map(|folder| ("log.dir", folder));
    let store = match &node.store {
        Some(StoreConfig::Raft(raft)) => Some(("raft.data_dir", raft.data_dir.as_path())),
        _ => None,
    };
    pgpass.into_iter().chain(log).chain(store).collect()
}

/// Prints all problems and returns the exit status. With `ignore_taken`, ports in use are allowed,
/// because this node may be running. With `print`, the merged configuration is printed without
/// secrets.
pub fn validate(path: Option<&Path>, ignore_taken: bool, print: bool) -> i32 {
    let (problems, _) = matriarch_config::examine(path, matriarch_config::process_environment());
    if !problems.0.is_empty() {
        eprintln!("{problems}");
    }
    let Ok(loaded) = ConfigSource::new(path).load() else { return 1 };
    if print && let Ok(text) = matriarch_config::merged(path, matriarch_config::process_environment()) {
        print!("{text}");
    }
    let taken = if ignore_taken { Vec::new() } else { settings::ports_in_use(&loaded.node) };
    for (key, address) in &taken {
        eprintln!(
            "{key}: {address} is already in use: stop the process listening there, or choose another port \
             (with --ignore-listen-port this is not checked)"
        );
    }
    i32::from(!taken.is_empty() || problems.any_error())
}
#[cfg(test)]
mod tests {
    use super::*;

    const GOOD: &str = "scope: demo\nname: n1\nrestapi:\n  listen: 127.88.0.11:8008\n  connect_address: 127.88.0.11:8008\n\
        etcd3:\n  host: 127.88.0.1:2379\npostgresql:\n  listen: 127.88.0.11:5432\n  connect_address: 127.88.0.11:5432\n  \
        data_dir: /srv/data\n  parameters:\n    shared_buffers: 12MB\n  pg_hba:\n  - local all all trust\n";

    async fn is_usable(from: &str, to: &str) -> bool {
        assert!(GOOD.contains(from), "{from}");
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("n1.yml");
        std::fs::write(&file, GOOD.replace(from, to)).unwrap();
        let (problems, node) = matriarch_config::examine(Some(&file), std::iter::empty());
        let Some(node) = node else { return false };
        // The program of the tests has no fencer beside it.
        let found = super::super::doctor::start_problems(Some(&file), node).await;
        !problems.any_error() && found.iter().all(|problem| problem.contains("install matriarch-fencer"))
    }

    #[tokio::test]
    async fn a_setting_that_fails_on_this_host_is_an_error() {
        assert!(is_usable("", "").await);
        let wrong = [
            ("127.88.0.1:2379", "127.88.0.1:abc"),
            ("connect_address: 127.88.0.11:5432", "connect_address: 127.88.0.11:5432:1"),
            ("  parameters:", "  bin_dir: /nowhere\n  parameters:"),
            ("restapi:\n", "restapi:\n  certfile: /nowhere.pem\n"),
            ("  parameters:", "  pre_promote: /not/there\n  parameters:"),
            ("  parameters:", "  callbacks: {on_start: \"/bin/sh 'open\"}\n  parameters:"),
            ("restapi:\n", "restapi:\n  http_extra_headers: {'bad name': x}\n"),
            ("restapi:\n", "restapi:\n  certfile: /bin/sh\n"),
            ("  parameters:", "  config_dir: /bin/sh/main\n  parameters:"),
            ("  parameters:\n", "  parameters:\n    unix_socket_directories: /bin/sh\n"),
            ("  parameters:", "  pgpass: /bin/sh/pgpass\n  parameters:"),
            ("etcd3:", "bootstrap: {dcs: {failure_timeout: 50ms}}\netcd3:"),
            ("etcd3:", "watchdog: {mode: required, device: /not/there}\netcd3:"),
            ("12MB", "12XB"),
            ("local all", "locl all"),
        ];
        for (from, to) in wrong {
            assert!(!is_usable(from, to).await, "{to}");
        }
    }

    #[test]
    fn the_time_of_a_failover_is_told_with_its_reason() {
        let told = |dcs: &str| {
            let text = format!("{GOOD}bootstrap:\n  dcs: {dcs}\n");
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("n1.yml");
            std::fs::write(&file, text).unwrap();
            failover_time(&matriarch_config::examine(Some(&file), std::iter::empty()).1.unwrap())
        };
        assert!(
            told("{}").contains("after about 10 s (ttl), because synchronous_mode is off"),
            "{}",
            told("{}")
        );
        assert!(told("{synchronous_mode: quorum}").contains("after about 2 s; with two members"));
        assert!(told("{synchronous_mode: on, failure_timeout: 60}").contains("after about 10 s (ttl)"));
        assert!(told("{synchronous_mode: on, failure_timeout: 0}").ends_with("because failure_timeout is 0"));
    }

    #[test]
    fn a_store_of_two_members_has_no_failover() {
        let why = |partners: &str| {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("n1.yml");
            let raft = format!(
                "raft: {{self_addr: 'a:2222', password: a-long-password-for-the-store, partner_addrs: [{partners}]}}"
            );
            std::fs::write(&file, GOOD.replace("etcd3:\n  host: 127.88.0.1:2379", &raft)).unwrap();
            without_failover(&matriarch_config::examine(Some(&file), std::iter::empty()).1.unwrap())
        };
        assert!(why("'b:2222'").is_some_and(|why| why.contains("witness")));
        assert_eq!(why("'b:2222', 'c:2222'"), None);
    }

    #[test]
    fn the_time_of_remote_fencing_is_told_with_its_condition() {
        let told = |more: &str| {
            let dir = tempfile::tempdir().unwrap();
            let file = dir.path().join("n1.yml");
            std::fs::write(&file, format!("{GOOD}{more}\n")).unwrap();
            fencing_time(&matriarch_config::examine(Some(&file), std::iter::empty()).1.unwrap())
        };
        assert!(told("").contains("after about 1.5 s, if it reaches the UDP port"), "{}", told(""));
        assert!(told("matriarch: {remote_fencing: off}").ends_with("matriarch.remote_fencing is off"));
        assert!(told("bootstrap: {dcs: {failure_timeout: 0}}").ends_with("because failure_timeout is 0"));
    }

    /// All kinds of errors are reported together.
    #[tokio::test]
    async fn host_problems_are_reported_with_other_errors() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("n1.yml");
        let wrong = "  callbacks: {on_start: /not/there}\n  use_unix_socket: perhaps\n  parameters:";
        std::fs::write(&file, GOOD.replace("  parameters:", wrong)).unwrap();
        let (problems, node) = matriarch_config::examine(Some(&file), std::iter::empty());
        assert!(problems.any_error() && problems.to_string().contains("use_unix_socket"), "{problems}");
        let found = super::super::doctor::start_problems(None, node.unwrap()).await;
        assert!(found.iter().any(|found| found.contains("callbacks.on_start")), "{found:?}");
    }
}
