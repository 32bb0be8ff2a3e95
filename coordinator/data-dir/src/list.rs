//! Lists the entries of the quarantine for the operator. It only reads and follows no links.
//! Damaged and unfinished entries are listed with their problem.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use matriarch_api::command::quarantine::{QuarantineDetails, QuarantineRow};
use serde_json::{Map, Value};

use crate::{DataDirError, files, kept_pages, wal_backup};

/// One entry of the quarantine.
#[derive(Debug, Clone, PartialEq)]
pub struct QuarantineEntry {
    /// Name of its folder.
    pub name: String,
    /// `retired`, `snapshot`, `fork`, `pages`, `outside`, `copying`, `incoming`, `unfinished`, `purging`, `damaged`
    /// or `unknown`.
    pub kind: &'static str,
    /// What is wrong with it, and what the operator can do.
    pub problem: Option<String>,
    ticket: Map<String, Value>,
    summary: Option<String>,
    has_data: bool,
}

/// Returns all entries, sorted by name and therefore by time.
pub fn list(quarantine: &Path) -> Result<Vec<QuarantineEntry>, DataDirError> {
    let entries = match fs::read_dir(quarantine) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(files("reading", quarantine)(error)),
    };
    let mut found = Vec::new();
    for entry in entries {
        let entry = entry.map_err(files("reading", quarantine))?;
        let is_incoming = entry.file_name() == "incoming";
        if is_incoming && fs::read_dir(entry.path()).is_ok_and(|mut all| all.next().is_none()) {
            continue;
        }
        found.push(read_entry(&entry.path(), &entry.file_name().to_string_lossy()));
    }
    found.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(found)
}

/// Returns the disk space of each finished entry, in bytes. Sizes in `known` are not measured
/// again.
///
/// # Errors
/// Fails if the quarantine cannot be read.
pub fn sizes(
    quarantine: &Path,
    known: &BTreeMap<String, u64>,
) -> Result<BTreeMap<String, u64>, DataDirError> {
    let transient = ["copying", "incoming", "unfinished", "purging"];
    let mut sizes = BTreeMap::new();
    for found in list(quarantine)?.into_iter().filter(|found| !transient.contains(&found.kind)) {
        let bytes = match known.get(&found.name) {
            Some(bytes) => *bytes,
            None => found.size(quarantine)?.0,
        };
        sizes.insert(found.name, bytes);
    }
    Ok(sizes)
}

fn read_entry(path: &Path, name: &str) -> QuarantineEntry {
    let is_folder = |path: &Path| fs::symlink_metadata(path).is_ok_and(|found| found.is_dir());
    let has_data = is_folder(&path.join("data"));
    let summary = fs::read_to_string(path.join("summary")).ok();
    let found = |kind, problem: Option<&str>, ticket| QuarantineEntry {
        problem: problem.map(str::to_owned),
        name: name.to_owned(),
        kind,
        ticket,
        summary: summary.clone(),
        has_data,
    };
    if !is_folder(path) {
        return found(
            "unknown",
            Some("it is not a directory: the quarantine did not put it there"),
            Map::new(),
        );
    }
    let ticket = match fs::read(path.join("ticket.json")) {
        Ok(bytes) => matriarch_postgres::migration::from_json::<Map<String, Value>>(&bytes)
            .map_err(|error| error.to_string()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            return match () {
                () if name == "incoming" => found("incoming", None, Map::new()),
                () => found(
                    "unknown",
                    Some("it has no ticket, so its origin is unknown; check its content by hand"),
                    Map::new(),
                ),
            };
        }
        Err(error) => Err(error.to_string()),
    };
    match ticket {
        Err(error) => {
            let problem = format!("its ticket cannot be read ({error}): its content stays; look at it");
            found("damaged", Some(&problem), Map::new())
        }
        // Nothing was moved yet: the entry is being created. If that is interrupted, it is deleted.
        Ok(ticket)
            if ticket.contains_key("to_delete")
                && ticket.get("moves").and_then(Value::as_array).is_some_and(Vec::is_empty) =>
        {
            found("copying", None, ticket)
        }
        Ok(ticket) if ticket.contains_key("to_delete") => {
            let problem =
                "it is being deleted and is incomplete; an interrupted deletion continues within minutes";
            found("purging", Some(problem), ticket)
        }
        Ok(ticket) if ticket.get("done").and_then(Value::as_bool) != Some(true) => {
            if ticket.contains_key("new_copy") && !has_data {
                return found("copying", None, ticket);
            }
            let problem = "its move was interrupted: the daemon completes it at startup";
            found("unfinished", Some(problem), ticket)
        }
        Ok(ticket) if is_folder(&path.join(wal_backup::PART)) => found("fork", None, ticket),
        Ok(ticket) if is_folder(&path.join(kept_pages::PART)) => found("pages", None, ticket),
        Ok(ticket)
            if outside_directories(&ticket, path).next().is_some()
                && !has_data
                && name.ends_with("-outside") =>
        {
            found("outside", None, ticket)
        }
        Ok(ticket) if !has_data => found(
            "damaged",
            Some("its data are gone, and matriarch did not delete them: see the audit"),
            ticket,
        ),
        Ok(ticket) if ticket.contains_key("snapshot") => found("snapshot", None, ticket),
        Ok(ticket) => found("retired", None, ticket),
    }
}

/// Directories of an entry that were renamed where they lay: WAL and tablespaces.
fn outside_directories<'a>(ticket: &'a Map<String, Value>, entry: &Path) -> impl Iterator<Item = &'a Path> {
    let moves = ticket.get("moves").and_then(Value::as_array).into_iter().flatten();
    let places = moves.filter_map(|step| Some(Path::new(step.get("to")?.as_str()?)));
    places.filter(move |place| !place.starts_with(entry) && place.is_dir())
}

impl QuarantineEntry {
    /// The entry as a row of the list.
    pub fn row(&self) -> QuarantineRow {
        let text = |key: &str| {
            let value = self.ticket.get(key).filter(|value| !value.is_null())?;
            Some(value.as_str().map_or_else(|| value.to_string(), str::to_owned))
        };
        QuarantineRow {
            entry: self.name.clone(),
            kind: self.kind.to_owned(),
            at: text("at"),
            why: text("why"),
            system_id: text("system_id"),
            problem: self.problem.clone(),
        }
    }

    /// Returns the bytes on disk and the number of files, including parts outside of the
    /// quarantine.
    fn size(&self, quarantine: &Path) -> Result<(u64, u64), DataDirError> {
        let path = quarantine.join(&self.name);
        // On btrfs a data directory is a subvolume, which has its own device number.
        let data = path.join("data");
        let device = |path: &Path| fs::symlink_metadata(path).ok().map(|found| found.dev());
        let is_subvolume = self.has_data && device(&data) != device(&path);
        let places = is_subvolume
            .then_some(data.as_path())
            .into_iter()
            .chain(outside_directories(&self.ticket, &path));
        let (mut bytes, mut count) = (0, 0);
        for place in std::iter::once(path.as_path()).chain(places) {
            let found = size(place).map_err(files("reading", place))?;
            (bytes, count) = (bytes + found.0, count + found.1);
        }
        Ok((bytes, count))
    }

    /// Returns all details of an entry. Reads the whole tree to measure its size.
    pub fn details(&self, quarantine: &Path) -> Result<QuarantineDetails, DataDirError> {
        let (bytes, files) = self.size(quarantine)?;
        Ok(QuarantineDetails {
            row: self.row(),
            path: quarantine.join(&self.name).display().to_string(),
            has_data: self.has_data,
            bytes,
            files,
            summary: self.summary.clone(),
            ticket: self.ticket.clone(),
        })
    }
}

/// Returns the bytes on disk and the number of files below `root`. Stays on its file system and
/// follows no links.
///
/// # Errors
/// Fails if a directory cannot be read.
pub fn size(root: &Path) -> io::Result<(u64, u64)> {
    let top = fs::symlink_metadata(root)?;
    let (mut bytes, mut count) = (0, 0);
    let mut pending = vec![root.to_owned()];
    let on_same_device = |found: &Metadata| found.dev() == top.dev();
    while let Some(folder) = pending.pop() {
        if !fs::symlink_metadata(&folder)?.is_dir() {
            continue;
        }
        for entry in fs::read_dir(&folder)? {
            let path = entry?.path();
            let found = fs::symlink_metadata(&path)?;
            bytes += found.blocks() * 512;
            if found.is_dir() && on_same_device(&found) {
                pending.push(path);
            } else {
                count += 1;
            }
        }
    }
    Ok((bytes, count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn complete_partial_damaged_and_unknown_entries_are_listed_as_such() {
        let folder = tempfile::tempdir().unwrap();
        let quarantine = folder.path();
        assert_eq!(list(&quarantine.join("none")).unwrap(), vec![]);
        let put = |name: &str, content: &[u8]| {
            let path = quarantine.join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        };
        let done = br#"{"at": "2026-11-20T10:00:00Z", "why": "Diverged", "system_id": "7", "done": true}"#;
        put("1-whole/data/PG_VERSION", b"17");
        put("1-whole/ticket.json", done);
        put("2-half/ticket.json", br#"{"done": false}"#);
        put("3-torn/data/PG_VERSION", b"17");
        put("3-torn/ticket.json", br#"{"done": tr"#);
        put("4-fork/fork-wal/pg_wal/000000010000000000000001", b"wal");
        put("4-fork/ticket.json", done);
        put("5-strange/letter", b"");
        put("6-file", b"");
        put("7-gone/ticket.json", done);
        put("9-copy/ticket.json", br#"{"done": false, "new_copy": {}}"#);
        put("9-former-copy/ticket.json", br#"{"done": false, "renewal": {}}"#);
        put("9-former-purge/ticket.json", br#"{"done": true, "doomed": [{}]}"#);
        std::os::unix::fs::symlink("/", quarantine.join("8-link")).unwrap();
        let found = list(quarantine).unwrap();
        let kinds: Vec<_> = found.iter().map(|found| (found.kind, found.problem.is_some())).collect();
        let expected = [
            ("retired", false),
            ("unfinished", true),
            ("damaged", true),
            ("fork", false),
            ("unknown", true),
            ("unknown", true),
            ("damaged", true),
            ("unknown", true),
            ("copying", false),
            ("copying", false),
            ("purging", true),
        ];
        assert_eq!(kinds, expected);
        assert_eq!(found[0].row().why.as_deref(), Some("Diverged"));
        let details = found[0].details(quarantine).unwrap();
        assert_eq!(details.files, 2);
        assert!(details.bytes > 0);
        let sizes = sizes(quarantine, &BTreeMap::from([("1-whole".to_owned(), 7)])).unwrap();
        assert_eq!(sizes.get("1-whole"), Some(&7), "it was measured before");
        assert!(sizes["4-fork"] > 0 && !sizes.contains_key("9-copy"));
        // The empty folder for new copies is not an entry.
        fs::create_dir(quarantine.join("incoming")).unwrap();
        assert_eq!(list(quarantine).unwrap().len(), found.len());
        // A link is not followed.
        assert_eq!(found[7].details(quarantine).unwrap().files, 0);
    }
}
