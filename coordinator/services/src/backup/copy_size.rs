//! Says which databases a copy can do without, and how large it will be.

use matriarch_dcs::Lsn;
use matriarch_member::settings::Settings;
use matriarch_postgres::query::PostgresSession;

use super::archiver::LONG_TIMEOUTS;
use super::pgbackrest_info::BackupDatabase;
use super::target::RestorePlan;

/// The WAL has compressed pages, which a recovery writes even into a database that is left out. They are taken to grow
/// by this factor.
const WAL_GROWTH: u64 = 10;

/// The databases of a copy that is made for one of them.
pub(super) struct Selection {
    /// The OIDs of those that are not needed. The templates are always restored.
    pub left_out: Vec<u32>,
    /// The one in which the copy is examined, because the wanted one may not exist at the target.
    pub entry: String,
}

/// Selects what a copy of this database needs. `None` if the name has another OID than in the backup: that database may
/// have been renamed, or be a copy of another one.
pub(super) async fn select(
    settings: &Settings,
    name: &str,
    in_backup: &[BackupDatabase],
) -> Option<Selection> {
    let wanted = in_backup.iter().find(|it| it.name == name)?;
    let session = PostgresSession::open(&settings.local(), LONG_TIMEOUTS).await.ok()?;
    let sql = "SELECT coalesce((SELECT datname FROM pg_database WHERE oid = 1 AND datallowconn), current_database())
        WHERE NOT EXISTS (SELECT FROM pg_database WHERE datname = $1 AND oid <> $2)";
    let entry: String = session.query(sql, &[&name, &wanted.oid]).await.ok()?.first()?.try_get(0).ok()?;
    let others = in_backup.iter().filter(|it| ![name, &entry].contains(&it.name.as_str()));
    Some(Selection { left_out: others.map(|it| it.oid).collect(), entry })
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
