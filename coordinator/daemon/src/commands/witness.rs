//! A witness: a voter of the embedded store without Postgres. It is the third vote for a cluster
//! with two database hosts.

use std::path::Path;

use anyhow::bail;
use matriarch_config::WitnessConfig;
use matriarch_dcs::EmbeddedMember;
use matriarch_member::log;
use matriarch_node::store::StoreConnection;
use matriarch_os::systemd;
use matriarch_os::systemd::Signal;

/// Runs the witness until it is stopped. Returns the exit status.
///
/// # Errors
/// Why it cannot be a member of the store, with advice.
pub async fn run(path: Option<&Path>) -> anyhow::Result<i32> {
    let config = load(path)?;
    let logs_to_file = config.log.dir.is_some();
    let log = log::start(&config.log)?;
    let ended = serve(&config, path).await.or_else(|error| {
        tracing::error!(target: log::CRITICAL, "{error:#}");
        if logs_to_file { Err(error) } else { Ok(1) }
    });
    log.flush();
    ended
}

/// Returns true if the configuration is that of a witness.
pub fn is_meant(path: Option<&Path>) -> bool {
    matriarch_config::is_witness(path, matriarch_config::process_environment())
}

/// `check` and `doctor` for a witness.
///
/// # Errors
/// The problems of the configuration.
pub fn check(path: Option<&Path>) -> anyhow::Result<i32> {
    load(path)?.warnings.iter().for_each(|warning| println!("{warning}"));
    println!("the configuration of this witness has no errors");
    Ok(0)
}

fn load(path: Option<&Path>) -> anyhow::Result<WitnessConfig> {
    let mut config = matriarch_config::load_witness(path, matriarch_config::process_environment())
        .map_err(|problems| anyhow::anyhow!("{problems}"))?;
    config.warnings.extend(matriarch_config::readable_files(path, matriarch_config::process_environment()));
    Ok(config)
}

/// Reloads the password and the certificates from the file.
fn reload(member: &EmbeddedMember, path: Option<&Path>) {
    let loaded = matriarch_config::load_witness(path, matriarch_config::process_environment())
        .map_err(|problems| problems.to_string());
    if let Ok(config) = &loaded {
        log::change_level(config.log.level);
    }
    match loaded.and_then(|config| member.reload(&config.raft).map_err(|error| error.to_string())) {
        Ok(()) => tracing::info!("configuration reloaded"),
        Err(why) => {
            tracing::error!("the configuration was not reloaded, the running one stays in force: {why}");
        }
    }
}

async fn serve(config: &WitnessConfig, path: Option<&Path>) -> anyhow::Result<i32> {
    for warning in &config.warnings {
        tracing::warn!("{warning:#}");
    }
    let mut signals = systemd::listen()?;
    let address = config.raft.self_addr.as_ref().map(ToString::to_string).unwrap_or_default();
    tracing::info!("matriarch {} is a witness at {address}", matriarch_api::MATRIARCH_VERSION);
    let member = EmbeddedMember::start(&config.raft)?;
    let connection = StoreConnection::Member(member.clone());
    systemd::notify(systemd::SystemdState::Ready);
    loop {
        tokio::select! {
            why = connection.ended() => bail!("the embedded store has stopped: {why}"),
            signal = signals.recv() => match signal {
                Some(Signal::Reload) => reload(&member, path),
                Some(Signal::Stop) | None => break,
            },
        }
    }
    connection.close().await;
    Ok(0)
}
