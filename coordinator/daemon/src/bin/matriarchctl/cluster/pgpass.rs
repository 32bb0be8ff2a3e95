//! Reads PostgreSQL's password file like libpq: the first matching line is used.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::output::prompt::note;

/// The login to find: host, port, database, user.
pub type PgpassKey<'a> = [&'a str; 4];

/// Returns the password for a login from the user's file: `PGPASSFILE`, otherwise `~/.pgpass`.
#[must_use]
pub fn password(login: PgpassKey<'_>) -> Option<String> {
    let named = std::env::var_os("PGPASSFILE").filter(|file| !file.is_empty()).map(PathBuf::from);
    let default_file = || std::env::var_os("HOME").map(|home| Path::new(&home).join(".pgpass"));
    in_file(&named.or_else(default_file)?, login)
}

fn in_file(file: &Path, login: PgpassKey<'_>) -> Option<String> {
    let metadata = std::fs::metadata(file).ok()?;
    let reason = if !metadata.is_file() {
        "it is not a plain file"
    } else if metadata.mode() & 0o077 != 0 {
        "others may read it: run chmod 600 on it"
    } else {
        let text = std::fs::read(file).ok()?;
        return find(&String::from_utf8_lossy(&text), login);
    };
    note(format!("the password file {} is ignored, since {reason}", file.display()));
    None
}

fn find(text: &str, login: PgpassKey<'_>) -> Option<String> {
    let mut lines = text.lines().filter(|line| !line.starts_with('#'));
    lines.find_map(|line| {
        login.into_iter().try_fold(line, strip_matching_field).map(|password| field(password).0)
    })
}

/// Returns the rest of the line if its first field is `*` or `wanted`.
fn strip_matching_field<'a>(line: &'a str, wanted: &str) -> Option<&'a str> {
    line.strip_prefix("*:").or_else(|| match field(line) {
        (found, Some(rest)) if found == wanted => Some(rest),
        _ => None,
    })
}

/// Returns the text before the next colon, and the rest. A backslash escapes the next character.
fn field(line: &str) -> (String, Option<&str>) {
    let mut text = String::new();
    let mut letters = line.chars();
    while let Some(letter) = letters.next() {
        match letter {
            ':' => return (text, Some(letters.as_str())),
            '\\' => text.push(letters.next().unwrap_or('\\')),
            _ => text.push(letter),
        }
    }
    (text, None)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    const FILE: &str = "\
# db1:5432:app:ann:commented
db1:5432:app:ann:first
db1:5432:app:ann:second
db1:*:*:ann:any of db1
\\:\\:1:5432:app:b\\\\o\\:b:with\\:colon\\\\:rest
*:5433:\\*:ann:star
*:*:*:carl:
";

    #[test]
    fn the_first_line_that_fits_counts() {
        for (login, password) in [
            (["db1", "5432", "app", "ann"], Some("first")),
            (["db1", "5433", "other", "ann"], Some("any of db1")),
            (["db2", "5432", "app", "ann"], None),
            (["DB1", "5432", "app", "ann"], None),
            (["::1", "5432", "app", "b\\o:b"], Some("with:colon\\")),
            (["db2", "5433", "*", "ann"], Some("star")),
            (["db2", "5433", "app", "ann"], None),
            (["db2", "1", "x", "carl"], Some("")),
        ] {
            assert_eq!(find(FILE, login).as_deref(), password, "{login:?}");
        }
    }

    #[test]
    fn a_file_that_others_may_read_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("pgpass");
        std::fs::write(&file, FILE).unwrap();
        for (mode, password) in [(0o600, Some("first")), (0o400, Some("first")), (0o640, None), (0o604, None)]
        {
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
            let found = in_file(&file, ["db1", "5432", "app", "ann"]);
            assert_eq!(found.as_deref(), password, "{mode:o}");
        }
        assert_eq!(in_file(dir.path(), ["db1", "5432", "app", "ann"]), None);
        assert_eq!(in_file(&dir.path().join("missing"), ["db1", "5432", "app", "ann"]), None);
    }
}
