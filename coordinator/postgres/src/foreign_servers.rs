//! Keeps a copy of a cluster from using the foreign servers of the original. They have its addresses and passwords.

use crate::ConnectTarget;
use crate::upgrade::in_each_database;

/// It changes the catalog, because `ALTER FOREIGN DATA WRAPPER` runs event triggers. `file_fdw` reads only local files.
const REMOVE_HANDLERS: &str =
    "UPDATE pg_foreign_data_wrapper AS new SET fdwhandler = 0 FROM pg_foreign_data_wrapper AS old
    WHERE new.oid = old.oid AND old.fdwhandler <> 0 AND old.fdwname <> 'file_fdw'
    RETURNING format('ALTER FOREIGN DATA WRAPPER %I HANDLER %s', old.fdwname, old.fdwhandler::regproc)";

/// `dblink` needs no handler. Its functions that can connect get a body that fails, and that keeps their symbol.
const REPLACE_DBLINK: &str = "WITH replaced AS (
    UPDATE pg_proc AS new SET probin = NULL,
        prolang = coalesce((SELECT oid FROM pg_language WHERE lanname = 'plpgsql'), old.prolang),
        prosrc = 'BEGIN RAISE $$dblink is off in this copy$$; END -- ' || old.prosrc
    FROM pg_proc AS old WHERE new.oid = old.oid AND old.probin ~ '(^|/)dblink$'
        AND old.prosrc IN ('dblink_connect', 'dblink_record', 'dblink_exec')
    RETURNING old.prolang, old.probin)
    SELECT DISTINCT format('UPDATE pg_proc SET prolang = %s, probin = %L, prosrc = split_part(prosrc, ''-- '', 2) '
        || 'WHERE prosrc ^@ ''BEGIN RAISE $$dblink is off''', prolang, probin) FROM replaced";

/// Lets each foreign table and each connection of `dblink` give an error. Returns the statements that undo it, each
/// with its database.
///
/// # Errors
/// If a login or a statement fails.
pub async fn disable(server: &ConnectTarget) -> anyhow::Result<Vec<(String, [String; 1])>> {
    in_each_database(server, &format!("{REMOVE_HANDLERS}; {REPLACE_DBLINK}")).await
}
