//! Keeps a copy of a cluster from using the foreign servers of the original. They have its addresses and passwords.

use crate::ConnectTarget;
use crate::upgrade::in_each_database;

/// It changes the catalog, because `ALTER FOREIGN DATA WRAPPER` runs event triggers. `file_fdw` reads only local files.
const REMOVE_HANDLERS: &str =
    "UPDATE pg_foreign_data_wrapper AS new SET fdwhandler = 0 FROM pg_foreign_data_wrapper AS old
    WHERE new.oid = old.oid AND old.fdwhandler <> 0 AND old.fdwname <> 'file_fdw'
    RETURNING format('ALTER FOREIGN DATA WRAPPER %I HANDLER %s', old.fdwname, old.fdwhandler::regproc)";

/// Takes the handler from each foreign-data wrapper, so that its tables give an error. Returns the statements that undo
/// it, each with its database.
///
/// # Errors
/// If a login or a statement fails.
pub async fn disable(server: &ConnectTarget) -> anyhow::Result<Vec<(String, [String; 1])>> {
    in_each_database(server, REMOVE_HANDLERS).await
}
