//! Says which databases a copy can do without, and how large it will be.

use matriarch_dcs::Lsn;
use matriarch_member::settings::Settings;
use matriarch_postgres::query::PostgresSession;

use super::archiver::LONG_TIMEOUTS;
use super::pgbackrest_info::BackupDatabase;
use super::target::RestorePlan;

/// pgBackRest restores each database with a lower OID.
const FIRST_USER_OID: u32 = 16_384;
/// The WAL has compressed pages, which a recovery writes even into a database that is left out. They are taken to grow
/// by this factor.
const WAL_GROWTH: u64 = 10;

/// Returns the OIDs of the databases that a copy of this one does not need. `None` if the name has another OID than in
/// the backup: that database may have been renamed, or be a copy of another one.
pub(super) async fn needless(
    settings: &Settings,
    name: &str,
    in_backup: &[BackupDatabase],
) -> Option<Vec<u32>> {
    let wanted = in_backup.iter().find(|it| it.name == name)?;
    let session = PostgresSession::open(&settings.local(), LONG_TIMEOUTS).await.ok()?;
    let sql = "SELECT FROM pg_database WHERE datname = $1 AND oid <> $2";
    let successors = session.query(sql, &[&name, &wanted.oid]).await.ok()?;
    let kept = [name, &settings.node.postgresql.database, "postgres", "template0", "template1"];
    let others = in_backup.iter().filter(|it| !kept.contains(&&*it.name) && it.oid >= FIRST_USER_OID);
    successors.is_empty().then(|| others.map(|it| it.oid).collect())
}

/// Returns the expected size of a copy, in bytes. It grows while it replays the WAL since the backup, to about the
/// present size of its databases.
pub(super) async fn expected(settings: &Settings, plan: &RestorePlan) -> u64 {
    let sql = "SELECT sum(size)::int8, coalesce(sum(size) FILTER (WHERE oid = ANY ($1)), 0)::int8,
        (pg_current_wal_lsn() - $2::text::pg_lsn)::int8 FROM pg_database, pg_database_size(oid) AS size";
    let sizes = async {
        let session = PostgresSession::open(&settings.local(), LONG_TIMEOUTS).await?;
        let rows = session.query(sql, &[&plan.left_out, &Lsn(plan.backup.start_lsn).to_string()]).await?;
        let cell =
            |column: usize| rows.first().and_then(|row| row.try_get::<_, i64>(column).ok()?.try_into().ok());
        anyhow::Ok([0, 1, 2].map(|column| cell(column).unwrap_or_default()))
    };
    let [present, left_out, wal]: [u64; 3] = sizes.await.unwrap_or_else(|error| {
        tracing::warn!("the size of the databases is not known, only that of the backup: {error:#}");
        [0; 3]
    });
    plan.backup.size.max(present) - left_out.saturating_sub(wal.saturating_mul(WAL_GROWTH))
}
