//! The calls that keep the standbys' caches warm.

use http::Method;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::RestCommand;
use crate::call::{NoBody, RestCall};
use crate::routes::AllowedCallers;
use crate::status::Warmth;

/// `POST /warm`.
pub static WARM_UP: RestCall<NoBody, WarmUp> = RestCall::command(
    Method::POST,
    "/warm",
    &[200, 503],
    "A standby reads the rest of the leader's working set at full speed. It answers when it is done, or after 2 s.",
    |_, _| Ok(RestCommand::WarmUp),
);

/// `POST /matriarch/working-set`.
pub static WORKING_SET: RestCall<WorkingSetRequest, WorkingSetPiece> = RestCall::command(
    Method::POST,
    "/matriarch/working-set",
    &[200, 400, 409, 411, 503],
    "A standby asks the leader which blocks it has in memory, and which tables are due for VACUUM or ANALYZE.",
    |_, request| Ok(RestCommand::WorkingSet(request)),
)
.callers(AllowedCallers::Members)
.hint("only a standby can make this call");

/// The progress of a warm-up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WarmUp {
    /// False while the standby still reads.
    pub is_done: bool,
    /// Null if it does not know the working set, or keeps none.
    pub warmth: Option<Warmth>,
}

/// A request for a piece of the working set. Only members send it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkingSetRequest {
    /// The last file of the previous piece; empty for the first one.
    pub after: String,
    /// True before a switchover: an earlier reading is not enough.
    pub is_urgent: bool,
    /// The turnover of an earlier answer. If it has hardly changed since, the files are left out.
    #[serde(default)]
    pub known_turnover: Option<u64>,
}

/// A piece of the working set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct WorkingSetPiece {
    /// The files, sorted by path.
    pub files: Vec<CachedFile>,
    /// True if no file follows.
    pub is_last: bool,
    /// A count of the blocks that had come into shared buffers when the files were listed.
    #[serde(default)]
    pub turnover: Option<u64>,
    /// True if the files are left out, because the standby knows them.
    #[serde(default)]
    pub is_unchanged: bool,
    /// The tables that wait for autovacuum. Only the last piece has them.
    pub due: Vec<DueTable>,
}

/// The blocks of one file that the leader has in memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CachedFile {
    /// Its path in the data directory.
    pub path: String,
    /// The blocks in shared buffers: one bit each, the lowest first, in Base64.
    pub buffered: String,
    /// The blocks in the kernel's cache, in the same form.
    pub cached: String,
}

/// A table that waits for autovacuum.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct DueTable {
    /// Its database.
    pub database: String,
    /// Its object ID.
    pub oid: u32,
    /// True if it is due for VACUUM.
    pub vacuum: bool,
    /// True if it is due for ANALYZE.
    pub analyze: bool,
}
