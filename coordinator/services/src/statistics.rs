//! Reads the values for alerts once a minute, in the background: connections, cache, slots, dead
//! rows, disks, certificates and approvals.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use matriarch_api::problem::Kind;
use matriarch_api::statistics::{INTERVAL, Sample, Statistics, TREND};
use matriarch_config::{NodeConfig, StoreConfig, TlsMode};
use matriarch_data_dir::approvals;
use matriarch_dcs::Moment;
use matriarch_member::context::Context;
use matriarch_member::service::ServiceName;
use matriarch_postgres::query::{PostgresSession, QueryError, SessionTimeouts};
use matriarch_postgres::{ConnectTarget, run_blocking, tablespaces};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use x509_cert::Certificate;
use x509_cert::der::Decode as _;

use crate::background::Background;
use crate::kept_wal::KeptWal;
use crate::runner::{Outcome, Service};

/// Dead rows are read in each database, which needs a connection to each. So read them less often.
const ROWS_INTERVAL: Duration = Duration::from_secs(600);
/// Maximum number of databases in which rows are counted.
const MAX_DATABASES: usize = 50;

/// One row of numbers. `pg_ls_archive_statusdir` shows which segments are not archived.
const SERVER: &str = "SELECT (SELECT pg_catalog.count(*) FROM pg_catalog.pg_stat_activity \
     WHERE backend_type = 'client backend'), \
     pg_catalog.current_setting('max_connections')::int \
     - pg_catalog.current_setting('superuser_reserved_connections')::int, \
     pg_catalog.sum(blks_hit)::int8, pg_catalog.sum(blks_read)::int8, \
     (SELECT pg_catalog.count(*) FROM pg_catalog.pg_ls_archive_statusdir() WHERE name LIKE '%.ready'), \
     pg_catalog.pg_size_bytes(pg_catalog.current_setting('wal_segment_size')), \
     CASE WHEN NOT pg_catalog.pg_is_in_recovery() AND pg_catalog.current_setting('archive_mode') <> 'off' \
     THEN pg_catalog.pg_wal_lsn_diff(pg_catalog.pg_current_wal_lsn(), '0/0') END, \
     pg_catalog.sum(xact_commit)::int8, (SELECT pg_catalog.max(pg_catalog.age(datfrozenxid)) FROM pg_catalog.pg_database), \
     pg_catalog.current_setting('archive_command'), \
     (SELECT pg_catalog.max(GREATEST( \
     pg_catalog.age(datfrozenxid) / pg_catalog.current_setting('autovacuum_freeze_max_age')::float8, \
     pg_catalog.mxid_age(datminmxid) / pg_catalog.current_setting('autovacuum_multixact_freeze_max_age')::float8)) \
     FROM pg_catalog.pg_database) \
     FROM pg_catalog.pg_stat_database";
/// The WAL that each slot keeps, and if it has a reader.
const SLOTS: &str = "SELECT slot_name, GREATEST(0, pg_catalog.pg_wal_lsn_diff( \
     CASE WHEN pg_catalog.pg_is_in_recovery() THEN pg_catalog.pg_last_wal_replay_lsn() \
     ELSE pg_catalog.pg_current_wal_lsn() END, restart_lsn))::int8, active \
     FROM pg_catalog.pg_replication_slots WHERE restart_lsn IS NOT NULL";
/// The certificate of the server, if it uses TLS.
const CERTIFICATE: &str =
    "SELECT pg_catalog.current_setting('ssl_cert_file') WHERE pg_catalog.current_setting('ssl')::bool";
/// The parameters for which `ALTER SYSTEM` has another value than the settings. `archive_library` replaces the command.
const OVERRIDDEN: &str = "SELECT DISTINCT own.name FROM pg_catalog.pg_file_settings AS own, pg_catalog.pg_file_settings AS wanted \
     WHERE own.sourcefile LIKE '%/postgresql.auto.conf' AND wanted.sourcefile = pg_catalog.current_setting('config_file') \
     AND (own.name = wanted.name AND own.setting <> wanted.setting \
     OR own.name = 'archive_library' AND own.setting <> '' AND wanted.name = 'archive_command') ORDER BY 1";
const NAMES: &str = "SELECT datname FROM pg_catalog.pg_database WHERE datallowconn AND NOT datistemplate \
     ORDER BY oid";
const ROWS: &str = "SELECT pg_catalog.sum(n_live_tup)::int8, pg_catalog.sum(n_dead_tup)::int8 \
     FROM pg_catalog.pg_stat_user_tables";

#[derive(Debug, Default)]
pub struct StatisticsReader {
    rows_due: Moment,
    kept_wal: KeptWal,
}

impl Service for StatisticsReader {
    const NAME: ServiceName = ServiceName::Statistics;
    const DELAY: Duration = Duration::from_secs(10);

    async fn pass(&mut self, background: &Background) -> Outcome {
        let (context, last, began) =
            (background.context().await, background.status().postgres.statistics.clone(), Moment::now());
        let counts_rows = began >= self.rows_due && context.session.is_some();
        if counts_rows {
            self.rows_due = began + ROWS_INTERVAL;
        }
        let read = Arc::new(with_trend(
            read(&context, &last, counts_rows, &mut self.kept_wal).await,
            &last,
            &context,
        ));
        background.status.send_modify(|status| Arc::make_mut(status).postgres.statistics = read);
        Ok(Moment::now().until(began + INTERVAL))
    }
}

/// Reads all values. Values that cannot be read now are left out.
async fn read(context: &Context, last: &Statistics, counts_rows: bool, kept_wal: &mut KeptWal) -> Statistics {
    let paths = context.settings.paths.clone();
    let mut files = certificate_files(&context.settings.node);
    if let Some(session) = &context.session
        && let Ok(named) = session.simple(CERTIFICATE).await
    {
        let named = named.into_iter().flatten().flatten();
        // A relative path is below the data directory.
        let named = named.map(|path| paths.data_dir.join(path)).next();
        let is_managed = context.settings.tls() == TlsMode::Required;
        let cause = (is_managed && named != Some(context.settings.node.keyring.server_file()))
            .then(|| "Postgres does not use the certificate of matriarch, so other members cannot replicate from it".to_owned());
        let way_out = "reset ssl and ssl_cert_file with ALTER SYSTEM, and write your own certificate into postgresql.parameters";
        context.problems.note(Kind::UseTls, cause, way_out);
        // The keyring renews its own certificate, and reports if that fails.
        files.extend(
            named
                .filter(|path| *path != context.settings.node.keyring.server_file())
                .map(CertificateFile::Chain),
        );
    }
    let from_files = run_blocking(move || {
        Ok(Statistics {
            disks: disks(&paths.data_dir),
            certificates: certificate_expiry_times(&files),
            approvals: approvals::waiting(&paths).len().try_into().unwrap_or_default(),
            ..Statistics::default()
        })
    });
    let mut stats = Statistics { rows: last.rows.clone(), ..from_files.await.unwrap_or_default() };
    let now = matriarch_api::wall_clock::unix_time();
    let ended = stats.certificates.iter().find(|(_, end)| **end < now);
    let cause = ended.map(|(file, _)| format!("the certificate in {file} has expired"));
    let way_out = "replace it and reload, or correct the clock";
    context.problems.note(Kind::ExpiredCertificate, cause, way_out);
    let unusable = tablespaces::check(&context.settings.paths).await.err();
    let way_out = unusable.as_ref().map_or("", |found| found.way_out);
    let cause = unusable.map(|found| format!("{}, so Postgres cannot be started", found.cause));
    context.problems.note(Kind::UseTablespace, cause, way_out);
    let Some(session) = &context.session else { return stats };
    if let Err(error) = read_server(session, &mut stats).await {
        tracing::debug!("statistics of Postgres were not read: {error}");
    }
    kept_wal.check(context, &stats).await;
    check_overrides(context, session).await;
    if counts_rows {
        stats.rows = read_rows(session, &context.settings.local()).await.unwrap_or_default();
    }
    stats
}

/// Adds the earlier samples, and one of this reading.
fn with_trend(stats: Statistics, last: &Statistics, context: &Context) -> Statistics {
    let (at, view) = (matriarch_api::wall_clock::unix_time(), &context.view);
    let wal = view.members.get(&context.settings.node.name).and_then(|own| own.wal.replay_lsn);
    let commits = || {
        let before = last.trend.last().filter(|before| before.connections.is_some())?;
        stats.commits.checked_sub(last.commits)?.checked_div(at.checked_sub(before.at)?)
    };
    let sample = Sample {
        at,
        lag: view.status.optime.zip(wal).map(|(leader, own)| leader.ahead_of(own)),
        commits: commits(),
        connections: (stats.connections_max > 0).then_some(stats.connections),
        disk: stats.disks.values().copied().fold(0.0, f64::max),
    };
    let earlier = last.trend.iter().copied().filter(|one| (at.saturating_sub(TREND)..at).contains(&one.at));
    Statistics { trend: earlier.chain([sample]).collect(), ..stats }
}

/// Reports values of `ALTER SYSTEM` that override the settings. They are on this member only, so they surprise after a
/// failover. One that keeps the WAL from the archive is an alarm.
async fn check_overrides(context: &Context, session: &PostgresSession) {
    let Ok(found) = session.simple(OVERRIDDEN).await else { return };
    let is_archiving =
        |name: &String| ["archive_command", "archive_library", "archive_mode"].contains(&name.as_str());
    let (archiving, others): (Vec<_>, Vec<_>) = found.into_iter().flatten().flatten().partition(is_archiving);
    let cause = |names: Vec<String>| {
        (!names.is_empty()).then(|| format!("ALTER SYSTEM overrides {}", names.join(", ")))
    };
    let way_out = "run ALTER SYSTEM RESET for it on this member, and matriarchctl reload";
    context.problems.note(Kind::OverriddenSettings, cause(others), way_out);
    let cause = cause(archiving);
    context.problems.note(Kind::OverriddenArchive, cause, way_out);
}

fn number(value: Option<&Option<String>>) -> u64 {
    value.and_then(Option::as_ref).and_then(|text| text.parse().ok()).unwrap_or_default()
}

async fn read_server(session: &PostgresSession, stats: &mut Statistics) -> Result<(), QueryError> {
    for row in session.simple(SERVER).await? {
        stats.connections = number(row.first());
        stats.connections_max = number(row.get(1));
        stats.blocks_hit = number(row.get(2));
        stats.blocks_read = number(row.get(3));
        stats.unarchived = number(row.get(4));
        let keeps_nothing = row.get(9).and_then(Option::as_deref) == Some(matriarch_config::NO_ARCHIVE);
        stats.is_archiving = number(row.get(6)) > 0 && !keeps_nothing;
        (stats.commits, stats.xid_age) = (number(row.get(7)), number(row.get(8)));
        stats.freeze_ratio = row.get(10).and_then(|text| text.as_ref()?.parse().ok()).unwrap_or_default();
        let segment = number(row.get(5)).max(1);
        let in_open_segment = if stats.is_archiving { number(row.get(6)) % segment } else { 0 };
        stats.unarchived_bytes = stats.unarchived.saturating_mul(segment) + in_open_segment;
    }
    for row in session.simple(SLOTS).await? {
        let [Some(name), retained, active] = row.as_slice() else { continue };
        stats.slots.insert(name.clone(), number(Some(retained)));
        stats.inactive_slots.extend((active.as_deref() == Some("f")).then(|| name.clone()));
    }
    Ok(())
}

/// Returns the live and dead rows of each database.
async fn read_rows(
    session: &PostgresSession,
    target: &ConnectTarget,
) -> Result<BTreeMap<String, (u64, u64)>, QueryError> {
    let mut rows = BTreeMap::new();
    let names = session.simple(NAMES).await?.into_iter().filter_map(|row| row.into_iter().next().flatten());
    for database in names.take(MAX_DATABASES) {
        let target = target.in_database(&database);
        // A database may refuse connections, or be dropped in the meantime.
        let Ok(other) = PostgresSession::open(&target, SessionTimeouts::default()).await else { continue };
        if let Some(row) = other.simple(ROWS).await.unwrap_or_default().first() {
            rows.insert(database, (number(row.first()), number(row.get(1))));
        }
    }
    Ok(rows)
}

/// Returns the used part of the disks of the data directory and of its WAL.
fn disks(data_dir: &Path) -> BTreeMap<String, f64> {
    let mut disks = BTreeMap::new();
    let tablespaces = tablespaces::directories(data_dir).unwrap_or_default();
    for path in [data_dir.to_owned(), data_dir.join("pg_wal")].into_iter().chain(tablespaces) {
        let Ok(found) = rustix::fs::statvfs(&path) else { continue };
        disks.insert(path.display().to_string(), used_part(found.f_blocks, found.f_bfree, found.f_bavail));
    }
    disks
}

/// Returns the used part as `df` does. Blocks that are reserved for root are neither used nor available.
#[allow(clippy::cast_precision_loss, reason = "a share needs no 53 bits")]
fn used_part(blocks: u64, free: u64, available: u64) -> f64 {
    let used = blocks.saturating_sub(free);
    used as f64 / used.saturating_add(available).max(1) as f64
}

/// A certificate file.
#[derive(Debug, Clone, PartialEq, Eq)]
enum CertificateFile {
    /// A certificate with its chain. It expires when the first of them expires.
    Chain(PathBuf),
    /// Certificate authorities. Such a file often still has old ones, so the latest expiry counts.
    Authorities(PathBuf),
}

/// Returns the certificate files that the node's configuration names.
fn certificate_files(node: &NodeConfig) -> Vec<CertificateFile> {
    let (cert, cacert) = match &node.store {
        Some(StoreConfig::Etcd(etcd)) => (etcd.cert.as_ref(), etcd.cacert.as_ref()),
        Some(StoreConfig::Raft(raft)) => raft.tls.as_ref().map(|tls| (&tls.cert, &tls.cacert)).unzip(),
        None => (None, None),
    };
    let chains = [node.restapi.certfile.as_ref(), node.ctl.certfile.as_ref(), cert];
    let authorities = [node.restapi.cafile.as_ref(), node.ctl.cacert.as_ref(), cacert];
    let chains = chains.into_iter().flatten().cloned().map(CertificateFile::Chain);
    chains.chain(authorities.into_iter().flatten().cloned().map(CertificateFile::Authorities)).collect()
}

/// Returns when each file expires, in seconds since 1970. Files that cannot be read are left out.
fn certificate_expiry_times(files: &[CertificateFile]) -> BTreeMap<String, u64> {
    let end = |file: &CertificateFile| match file {
        CertificateFile::Chain(path) => Some((path.display().to_string(), expiry_of_each(path).min()?)),
        CertificateFile::Authorities(path) => Some((path.display().to_string(), expiry_of_each(path).max()?)),
    };
    // One file can be both. The chains are inserted last, so the earlier expiry counts.
    files.iter().rev().filter_map(end).collect()
}

fn expiry_of_each(path: &Path) -> impl Iterator<Item = u64> {
    let found = CertificateDer::pem_file_iter(path).into_iter().flatten().map_while(Result::ok);
    let read = found.filter_map(|der| Certificate::from_der(&der).ok());
    read.map(|certificate| certificate.tbs_certificate().validity().not_after.to_unix_duration().as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;
    #[test]
    fn reserved_blocks_are_not_used() {
        assert_eq!(used_part(250, 210, 40), 0.5);
        assert_eq!(used_part(250, 10, 0), 1.0);
    }

    fn ending_in(year: i32) -> String {
        let mut parameters = rcgen::CertificateParams::new(["n1".to_owned()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(year, 1, 1);
        parameters.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap().pem()
    }

    #[test]
    fn a_chain_ends_with_its_first_certificate_and_authorities_with_their_last() {
        let directory = tempfile::tempdir().unwrap();
        let (path, absent) = (directory.path().join("both.pem"), directory.path().join("absent.pem"));
        std::fs::write(&path, ending_in(2060) + &ending_in(2030)).unwrap();
        let (chain, authorities) = (CertificateFile::Chain(path.clone()), CertificateFile::Authorities(path));
        let times =
            |files: &[CertificateFile]| certificate_expiry_times(files).into_values().collect::<Vec<_>>();
        assert_eq!(times(&[chain.clone(), CertificateFile::Chain(absent)]), [1_893_456_000]);
        assert_eq!(times(std::slice::from_ref(&authorities)), [2_840_140_800]);
        assert_eq!(times(&[chain, authorities]), [1_893_456_000]);
    }
}
