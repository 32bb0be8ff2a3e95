//! Lists and reads the files of a data directory: those of another server with SQL, as `pg_rewind` does, and the local
//! ones directly.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use matriarch_dcs::{Lsn, Timeline};
use matriarch_page::{Fork, HEADER_SIZE, PAGE_SIZE, RelationFile};

use crate::query::{PostgresSession, QueryError};
use crate::upgrade::rows;
use crate::waldump;

/// A file or a directory.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct DataFile {
    /// Its path, relative to the data directory.
    pub path: String,
    /// Its size in bytes. `None` for a directory.
    pub size: Option<u64>,
}

impl DataFile {
    /// The last part of its path.
    pub fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }
}

/// A part of a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Piece {
    /// The path, relative to the data directory.
    pub path: String,
    /// Its start, in bytes.
    pub offset: u64,
    /// Its greatest length, in bytes.
    pub length: u64,
}

/// Lists a local directory, sorted by name. Links are followed, and a missing directory is empty. Blocking.
///
/// # Errors
/// If it cannot be read.
pub fn list_local(data_dir: &Path, directory: &str) -> io::Result<Vec<DataFile>> {
    let entries = match fs::read_dir(data_dir.join(directory)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut files = Vec::new();
    for entry in entries {
        let entry = entry?;
        // The entry knows its directory, so the kernel need not follow the whole path.
        let found =
            entry.metadata().and_then(|it| if it.is_symlink() { fs::metadata(entry.path()) } else { Ok(it) });
        let found = match found {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            found => found?,
        };
        let path = format!("{directory}/{}", entry.file_name().to_string_lossy());
        files.push(DataFile { path, size: (!found.is_dir()).then_some(found.len()) });
    }
    files.sort_unstable();
    Ok(files)
}

/// Lists a directory of a server in the same way.
///
/// # Errors
/// If the query fails.
pub async fn list(session: &PostgresSession, directory: &str) -> Result<Vec<DataFile>, QueryError> {
    let sql = "SELECT path, CASE WHEN NOT isdir THEN size END FROM pg_ls_dir($1, true, false) AS name,
        concat($1, '/', name) AS path, pg_stat_file(path, true) WHERE size IS NOT NULL";
    let found = session.query(sql, &[&directory]).await?;
    let file = |row: &tokio_postgres::Row| DataFile {
        path: row.get(0),
        size: row.get::<_, Option<i64>>(1).map(i64::cast_unsigned),
    };
    let mut files: Vec<_> = found.iter().map(file).collect();
    files.sort();
    Ok(files)
}

/// Removes from the list of one directory what a base backup leaves out (`basebackup.c`): temporary files, caches, and
/// the content of unlogged relations.
pub fn without_temporary(mut files: Vec<DataFile>) -> Vec<DataFile> {
    let relations = files.iter().filter_map(|file| RelationFile::parse(&file.path));
    let unlogged: BTreeSet<u32> = relations.filter(|it| it.fork == Fork::Init).map(|it| it.node).collect();
    files.retain(|file| {
        let name = file.name();
        let is_temporary_relation =
            name.strip_prefix('t').is_some_and(|rest| rest.starts_with(|first: char| first.is_ascii_digit()));
        let is_unlogged = RelationFile::parse(&file.path)
            .is_some_and(|it| it.fork != Fork::Init && unlogged.contains(&it.node));
        !(name.starts_with("pgsql_tmp")
            || name.starts_with("pg_internal.init")
            || is_temporary_relation
            || is_unlogged)
    });
    files
}

/// The rows of the pieces in the first four parameters. `data` is null if the file is gone.
const PIECES: &str = "(SELECT number, hash, pg_read_binary_file(path, start, length, true) AS data
    FROM unnest($1::text[], $2::int8[], $3::int8[], $4::bytea[]) WITH ORDINALITY AS p (path, start, length, hash, number)
    OFFSET 0) AS pieces";

async fn query_pieces(
    session: &PostgresSession,
    sql: &str,
    pieces: &[&Piece],
    hashes: &[Option<&[u8]>],
) -> Result<Vec<Option<Vec<u8>>>, QueryError> {
    let mut answers = vec![None; pieces.len()];
    if pieces.is_empty() {
        return Ok(answers);
    }
    let paths: Vec<&str> = pieces.iter().map(|piece| piece.path.as_str()).collect();
    let offsets: Vec<i64> = pieces.iter().map(|piece| piece.offset.cast_signed()).collect();
    let lengths: Vec<i64> = pieces.iter().map(|piece| piece.length.cast_signed()).collect();
    for row in session.query(sql, &[&paths, &offsets, &lengths, &hashes]).await? {
        let index = usize::try_from(row.get::<_, i64>(0) - 1).ok();
        *index.and_then(|index| answers.get_mut(index)).ok_or(QueryError::Answer("number"))? = row.get(1);
    }
    Ok(answers)
}

/// Reads these pieces. One is shorter if its file ends before, and `None` if its file is gone.
///
/// # Errors
/// If the query fails.
pub async fn read(session: &PostgresSession, pieces: &[&Piece]) -> Result<Vec<Option<Vec<u8>>>, QueryError> {
    read_changed(session, pieces, &[]).await
}

/// Like [`read`], but a piece that has the given SHA-256 is not sent, and is `None` too.
///
/// # Errors
/// If the query fails.
pub async fn read_changed(
    session: &PostgresSession,
    pieces: &[&Piece],
    hashes: &[Option<&[u8]>],
) -> Result<Vec<Option<Vec<u8>>>, QueryError> {
    let sql = format!("SELECT number, data FROM {PIECES} WHERE hash IS NULL OR sha256(data) <> hash");
    query_pieces(session, &sql, pieces, hashes).await
}

/// Returns for each piece the first [`HEADER_SIZE`] bytes of its pages.
///
/// # Errors
/// If the query fails.
pub async fn read_headers(
    session: &PostgresSession,
    pieces: &[&Piece],
) -> Result<Vec<Option<Vec<u8>>>, QueryError> {
    let sql = format!(
        "SELECT number, (SELECT string_agg(substr(data, page * {PAGE_SIZE} + 1, {HEADER_SIZE}), '' ORDER BY page)
            FROM generate_series(0, length(data) / {PAGE_SIZE} - 1) AS page) FROM {PIECES}"
    );
    query_pieces(session, &sql, pieces, &[]).await
}

/// What must be known to judge the files of a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileFormat {
    /// True if its pages have checksums.
    pub has_checksums: bool,
    /// False if its pages are encrypted, or it was built with other sizes.
    pub is_known: bool,
    /// The size of a WAL segment, in bytes.
    pub wal_segment_size: u64,
    /// Its files have each change before this position.
    pub redo: Lsn,
    /// The timeline of its last checkpoint.
    pub timeline: Timeline,
}

impl FileFormat {
    /// Asks a server.
    ///
    /// # Errors
    /// If the query fails.
    pub async fn read(session: &PostgresSession) -> Result<Self, QueryError> {
        // The directories are those of Percona's and of EDB's encryption.
        let sql = "SELECT current_setting('data_checksums') = 'on',
            current_setting('block_size') = '8192' AND current_setting('segment_size') = '1GB'
                AND (pg_stat_file('pg_tde', true)).isdir IS NULL AND (pg_stat_file('pg_encryption', true)).isdir IS NULL,
            pg_size_bytes(current_setting('wal_segment_size')), redo_lsn, timeline_id FROM pg_control_checkpoint()";
        let parse = |[checksums, known, size, redo, timeline]: [String; 5]| {
            Some(Self {
                has_checksums: checksums == "t",
                is_known: known == "t",
                wal_segment_size: size.parse().ok()?,
                redo: redo.parse().ok()?,
                timeline: Timeline(timeline.parse().ok()?),
            })
        };
        rows(session, sql).await?.pop().and_then(parse).ok_or(QueryError::Answer("checkpoint"))
    }
}

/// Returns the position from which a server has its WAL without a gap. Postgres leaves single segments of earlier
/// timelines behind.
///
/// # Errors
/// If a query fails.
pub async fn oldest_wal(session: &PostgresSession) -> Result<Lsn, QueryError> {
    let FileFormat { wal_segment_size: size, redo, .. } = FileFormat::read(session).await?;
    let names = wal_files(session).await?;
    let numbers: BTreeSet<u64> =
        names.iter().filter_map(|name| waldump::segment_number(name, size)).collect();
    let mut first = redo.0 / size;
    while first > 0 && numbers.contains(&(first - 1)) {
        first -= 1;
    }
    Ok(Lsn(first * size))
}

/// Returns the names in `pg_wal` of the server.
///
/// # Errors
/// If the query fails.
pub async fn wal_files(session: &PostgresSession) -> Result<BTreeSet<String>, QueryError> {
    let names = rows(session, "SELECT pg_ls_dir('pg_wal', true, false)").await?;
    Ok(names.into_iter().map(|[name]| name).collect())
}
