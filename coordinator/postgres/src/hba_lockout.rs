//! Keeps clients out of a starting server until the synchronous standbys have its WAL
//! (`synchronous_mode_strict`). It writes a second `pg_hba.conf` that only admits replication and
//! matriarch's own roles. The original file must already admit them; it is not changed.

use std::io;
use std::path::PathBuf;

use matriarch_config::quoting::identifier;

use crate::conf::Conf;
use crate::paths::CLOSED_HBA;
use crate::{Paths, files, run_blocking};

/// Why a server cannot be started without clients.
#[derive(Debug, thiserror::Error)]
pub enum LockoutError {
    /// A file could not be read or written.
    #[error("{}: {cause}", file.display())]
    File {
        /// The file.
        file: PathBuf,
        /// The cause.
        cause: io::Error,
    },
    /// The original file does not admit a role that matriarch needs.
    #[error(
        "clients cannot be kept out for a while, as synchronous_mode_strict asks: no line of {} lets {role} in by `all` or by \
         name (groups, regular expressions and included files are not followed); add such a line, or switch \
         synchronous_mode_strict off",
        file.display()
    )]
    NoLineForRole {
        /// The original `pg_hba.conf`.
        file: PathBuf,
        /// The role that has no access.
        role: String,
    },
}

/// The roles of matriarch that keep access. Standbys keep access through the lines for
/// `replication`.
#[derive(Debug, Clone)]
pub struct AllowedRoles {
    /// The superuser of the daemon.
    pub superuser: String,
    /// The role that other members use for `pg_rewind`, if there is one.
    pub rewind: Option<String>,
}

/// Writes the restricted file for a server with this configuration, and returns its path.
pub async fn write(paths: &Paths, conf: &Conf, roles: &AllowedRoles) -> Result<PathBuf, LockoutError> {
    let original = match conf.parameters.get("hba_file") {
        Some(file) => paths.config_dir().join(file),
        None => paths.hba(),
    };
    let closed = paths.closed_hba();
    let from = original.clone();
    let text = run_blocking(move || std::fs::read_to_string(from)).await;
    let text = text.map_err(|cause| LockoutError::File { file: original.clone(), cause })?;
    let text = restrict(&text, roles).map_err(|role| LockoutError::NoLineForRole { file: original, role })?;
    let (file, mode) = (closed.clone(), files::mode_for(&paths.data_dir));
    let written = run_blocking(move || files::replace_if_changed(&file, text.as_bytes(), mode)).await;
    written.map_err(|cause| LockoutError::File { file: closed.clone(), cause })?;
    Ok(closed)
}

/// Returns these rules without the clients. Returns them as they are if that would lock out the daemon or the standbys.
pub fn without_clients(lines: Vec<String>, roles: &AllowedRoles) -> Vec<String> {
    match restrict(&lines.join("\n"), roles) {
        Ok(text) => text.trim_start_matches(HEADER).lines().map(str::to_owned).collect(),
        Err(_) => lines,
    }
}

/// Returns true if this is the path of a restricted file.
pub fn is_lockout_file(hba_file: &str) -> bool {
    hba_file.ends_with(CLOSED_HBA)
}

const HEADER: &str = "# Made by matriarch at a start that lets no clients in yet: only replication and its own roles.\n\
                      # Postgres is started again without this file when what clients may read is on a standby too.\n";

/// Returns the restricted text for this `pg_hba.conf`, or the role that would have no access.
fn restrict(original: &str, roles: &AllowedRoles) -> Result<String, String> {
    let mut text = String::from(HEADER);
    let (mut superuser, mut replication) = (false, false);
    for line in logical_lines(original) {
        let Some(rule) = HbaRule::read(&line) else {
            if line.trim_start().starts_with('#') {
                text.push_str(&format!("{line}\n"));
            }
            continue;
        };
        if rule.rejects {
            text.push_str(&format!("{line}\n"));
            continue;
        }
        let (before, between, after) = rule.split_rule(&line);
        if rule.streams {
            replication = true;
            let users = line.get(rule.user.start..rule.user.end).unwrap_or_default();
            text.push_str(&format!("{before}replication{between}{users}{after}\n"));
        }
        let names = rule.admits(roles);
        if !names.is_empty() && rule.queries {
            superuser |= names.contains(&roles.superuser.as_str());
            let databases = line.get(rule.database.start..rule.database.end).unwrap_or_default();
            let names: Vec<String> = names.into_iter().map(identifier).collect();
            text.push_str(&format!("{before}{databases}{between}{}{after}\n", names.join(",")));
        }
    }
    match (superuser, replication) {
        (false, _) => Err(format!("{} (postgresql.authentication.superuser)", roles.superuser)),
        (true, false) => Err("replication".to_owned()),
        (true, true) => Ok(text),
    }
}

/// Joins lines as Postgres does: a backslash at the end continues the line.
fn logical_lines(text: &str) -> Vec<String> {
    let mut lines = Vec::new();
    let mut pending = String::new();
    for line in text.lines() {
        match line.strip_suffix('\\') {
            Some(part) => pending.push_str(part),
            None => lines.push(std::mem::take(&mut pending) + line),
        }
    }
    if !pending.is_empty() {
        lines.push(pending);
    }
    lines
}

/// One line of `pg_hba.conf`.
#[derive(Debug)]
struct HbaRule {
    database: HbaField,
    user: HbaField,
    rejects: bool,
    /// True if it applies to physical replication.
    streams: bool,
    /// True if it applies to a database.
    queries: bool,
}

impl HbaRule {
    /// Parses a line. Returns `None` for an empty or unknown one.
    fn read(line: &str) -> Option<Self> {
        let fields = fields(line)?;
        let mut words = fields.into_iter();
        let (kind, database, user) = (words.next()?, words.next()?, words.next()?);
        let rest: Vec<HbaField> = words.collect();
        let kind = kind.single_word()?;
        let methods = match kind {
            "local" => rest.get(..1)?,
            "host" | "hostssl" | "hostnossl" | "hostgssenc" | "hostnogssenc" => {
                rest.get(1..rest.len().min(3)).filter(|methods| !methods.is_empty())?
            }
            _ => return None,
        };
        let rejects = methods.iter().any(|method| method.single_word() == Some("reject"));
        // Postgres would look for an included file beside the new file.
        if database.words.iter().any(|word| word.starts('@'))
            || (rejects && user.words.iter().any(|word| word.starts('@')))
        {
            return None;
        }
        let for_streaming = |word: &HbaToken| word.is_keyword("replication");
        let streams =
            database.words.iter().any(for_streaming) && !user.words.iter().any(|word| word.starts('@'));
        let queries = !database.words.iter().all(for_streaming);
        Some(Self { database, user, rejects, streams, queries })
    }

    /// Returns the text before the databases, between them and the users, and after the users.
    fn split_rule<'a>(&self, line: &'a str) -> (&'a str, &'a str, &'a str) {
        let part = |from: usize, to: usize| line.get(from..to).unwrap_or_default();
        (
            part(0, self.database.start),
            part(self.database.end, self.user.start),
            part(self.user.end, line.len()),
        )
    }

    /// Returns which of our roles this line certainly admits.
    fn admits<'a>(&self, roles: &'a AllowedRoles) -> Vec<&'a str> {
        let names = std::iter::once(&roles.superuser).chain(&roles.rewind);
        let listed = |name: &&String| {
            self.user
                .words
                .iter()
                .any(|word| word.is_keyword("all") || (word.is_name() && word.text == **name))
        };
        names.filter(listed).map(String::as_str).collect()
    }
}

/// One field of a line: its position and its words.
#[derive(Debug)]
struct HbaField {
    start: usize,
    end: usize,
    words: Vec<HbaToken>,
}

impl HbaField {
    /// Returns the text of a field with only one word.
    fn single_word(&self) -> Option<&str> {
        match self.words.as_slice() {
            [word] => Some(&word.text),
            _ => None,
        }
    }
}

#[derive(Debug, Default)]
struct HbaToken {
    text: String,
    /// True if it begins with a quote. Then it is not a keyword, group or file.
    quoted: bool,
}

impl HbaToken {
    fn is_keyword(&self, keyword: &str) -> bool {
        !self.quoted && self.text == keyword
    }

    fn starts(&self, mark: char) -> bool {
        !self.quoted && self.text.starts_with(mark)
    }

    fn is_name(&self) -> bool {
        !self.starts('+') && !self.starts('@') && !self.text.starts_with('/')
    }
}

/// Splits a line as Postgres does: into fields at spaces, and into words at commas. `#` starts a
/// comment, except in quotes. Returns `None` if there is no field or a quote is not closed.
fn fields(line: &str) -> Option<Vec<HbaField>> {
    let mut fields: Vec<HbaField> = Vec::new();
    let mut rest = line.char_indices().peekable();
    let mut after_comma = false;
    loop {
        while rest.next_if(|(_, c)| blank(*c) || *c == ',').is_some() {}
        let Some((start, first)) = rest.peek().copied() else { break };
        if first == '#' {
            break;
        }
        let (mut word, mut in_quotes, mut was_quote, mut has_chars) =
            (HbaToken::default(), false, false, false);
        let mut comma = false;
        let mut end = start;
        while let Some((at, c)) = rest.next_if(|(_, c)| in_quotes || !(blank(*c) || *c == '#')) {
            if c == ',' && !in_quotes {
                comma = true;
                break;
            }
            end = at + c.len_utf8();
            if c != '"' || was_quote {
                word.text.push(c);
            }
            was_quote = in_quotes && c == '"' && !was_quote;
            if c == '"' {
                in_quotes = !in_quotes;
                word.quoted |= !has_chars;
            }
            has_chars = true;
        }
        if in_quotes {
            return None;
        }
        match fields.last_mut().filter(|_| after_comma) {
            Some(field) => {
                field.words.push(word);
                field.end = end;
            }
            None => fields.push(HbaField { start, end, words: vec![word] }),
        }
        after_comma = comma;
    }
    (!fields.is_empty()).then_some(fields)
}

fn blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\r')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn kept() -> AllowedRoles {
        AllowedRoles { superuser: "postgres".into(), rewind: Some("rewinder".into()) }
    }

    /// Returns the lines of the restricted file without its header.
    fn closed(open: &str) -> Vec<String> {
        let text = restrict(open, &kept()).unwrap();
        text.strip_prefix(HEADER).unwrap().lines().map(str::to_owned).collect()
    }

    const NEEDED: &str = "local all postgres peer\nlocal replication all peer\n";
    const NEEDED_CLOSED: [&str; 2] = ["local all \"postgres\" peer", "local replication all peer"];

    /// Returns what this line becomes in the restricted file.
    fn one(line: &str) -> Vec<String> {
        let lines = closed(&format!("{NEEDED}{line}\n"));
        assert_eq!(lines[..2], NEEDED_CLOSED);
        lines[2..].to_vec()
    }

    #[test]
    fn only_the_daemons_roles_and_replication_are_let_in() {
        let open = "# who\nlocal all all trust\n\nhost replication replicator 127.0.0.0/8 scram-sha-256\n\
                    host app app,postgres 10.0.0.0 255.0.0.0 md5\nhost all all all scram-sha-256\nhost app app all cert\n";
        assert_eq!(
            closed(open),
            [
                "# who",
                "local all \"postgres\",\"rewinder\" trust",
                "host replication replicator 127.0.0.0/8 scram-sha-256",
                "host app \"postgres\" 10.0.0.0 255.0.0.0 md5",
                "host all \"postgres\",\"rewinder\" all scram-sha-256",
            ]
        );
    }

    #[test]
    fn a_line_for_databases_and_replication_is_split() {
        assert_eq!(
            one("hostssl all,replication all ::/0 md5 # everybody"),
            [
                "hostssl replication all ::/0 md5 # everybody",
                "hostssl all,replication \"postgres\",\"rewinder\" ::/0 md5 # everybody",
            ]
        );
        assert_eq!(
            one("host \"replication\" all all md5"),
            ["host \"replication\" \"postgres\",\"rewinder\" all md5"]
        );
    }

    #[test]
    fn reject_lines_are_kept() {
        for line in [
            "host all all 10.1.0.0/16 reject",
            "host all +staff 10.1.0.0 255.255.0.0 reject",
            "local all all reject",
        ] {
            assert_eq!(one(line), [line]);
        }
        // Here `reject` is a host name, not the method.
        assert_eq!(one("host all app reject trust"), Vec::<String>::new());
    }

    #[test]
    fn an_unknown_line_lets_no_client_in() {
        for line in [
            "host all +postgres all md5",
            "host all @postgres all md5",
            "host @databases all all md5",
            "host replication @standbys all md5",
            "host all /^post all md5",
            "host all @blocked all reject",
            "include other.conf",
            "include_dir \"conf.d\"",
            "@more",
            "host all postgres",
            "local all postgres",
            "host all \"postgres all md5",
            "hosts all postgres all md5",
            "host all \"all\" all md5",
            "host all Postgres all md5",
        ] {
            assert_eq!(one(line), Vec::<String>::new(), "{line}");
        }
    }

    #[test]
    fn lines_are_split_as_postgres_splits_them() {
        assert_eq!(one("host  app , \"a b\",  x\tapp, \"postgres\" all md5"), [] as [&str; 0]);
        assert_eq!(
            one("host\tapp, \"a b\"  app, \"postgres\"\tall md5"),
            ["host\tapp, \"a b\"  \"postgres\"\tall md5"]
        );
        assert_eq!(one("host all \\\npostgres all md5#x"), ["host all \"postgres\" all md5#x"]);
        let named = AllowedRoles { superuser: "a\"b c".into(), rewind: None };
        let text = restrict("local all \"a\"\"b c\" peer\nlocal replication all peer", &named).unwrap();
        assert!(text.contains("\nlocal all \"a\"\"b c\" peer\n"), "{text}");
    }

    #[test]
    fn a_file_without_a_line_for_the_daemon_or_for_standbys_is_refused() {
        let missing = |open: &str| restrict(open, &kept()).unwrap_err();
        assert!(missing("include all.conf").starts_with("postgres "));
        assert!(missing("local all +admins peer\nlocal replication all peer").starts_with("postgres "));
        assert!(missing("local all rewinder peer\nlocal replication all peer").starts_with("postgres "));
        assert_eq!(missing("local all all peer\nlocal replication all reject"), "replication");
    }
}
