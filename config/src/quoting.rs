//! Writes values in the formats of other programs. Each format has one function here, so that no value can add a line
//! or a keyword. `coordinator/node/src/tests/quoting.rs` reads the results back with the real programs.

/// The characters that end a value of a connection string: those of `isspace`, which libpq uses.
pub const LIBPQ_SPACES: &str = " \t\n\x0B\x0C\r";

/// A value that the format cannot hold.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{what} has a line break, a zero byte or a space at one end, which {file} cannot hold: remove it")]
pub struct Unquotable {
    what: String,
    file: &'static str,
}

/// Returns a value for `postgresql.conf`, in quotes.
#[must_use]
pub fn conf_value(value: &str) -> String {
    let escaped = value.replace('\\', "\\\\").replace('\'', "''").replace('\n', "\\n");
    format!("'{escaped}'")
}

/// Returns a value for a connection string of libpq. Like Patroni, it uses backslashes and no quotes.
#[must_use]
pub fn conninfo_value(value: &str) -> String {
    if value.is_empty() {
        return "''".to_owned();
    }
    with_backslashes(value, |letter| letter == '\'' || letter.is_whitespace())
}

/// Returns a line of libpq's password file.
///
/// # Errors
/// If a field has a line break or a zero byte.
pub fn pgpass_line(fields: [&str; 5]) -> Result<String, Unquotable> {
    if fields.iter().any(|field| field.contains(['\n', '\r', '\0'])) {
        return Err(Unquotable { what: "a host, role or password".to_owned(), file: "the password file" });
    }
    Ok(fields.map(|field| with_backslashes(field, |letter| letter == ':')).join(":") + "\n")
}

/// Returns a line of `pgbackrest.conf`. That format has no quotes.
///
/// # Errors
/// If pgBackRest would read another name or value.
pub fn pgbackrest_line(name: &str, value: &str) -> Result<String, Unquotable> {
    let is_word = name.chars().all(|letter| letter.is_ascii_alphanumeric() || letter == '-');
    if !is_word || value.contains(char::is_control) || value.trim() != value {
        return Err(Unquotable { what: format!("the option {name:?}"), file: "pgbackrest.conf" });
    }
    Ok(format!("{name}={value}\n"))
}

/// Quotes a name for SQL, `pg_hba.conf` and the console of PgBouncer.
#[must_use]
pub fn identifier(name: &str) -> String {
    format!("\"{}\"", name.replace('"', "\"\""))
}

/// Quotes a text for SQL. This works with any value of `standard_conforming_strings`.
#[must_use]
pub fn literal(text: &str) -> String {
    let quoted = text.replace('\'', "''");
    if quoted.contains('\\') {
        format!(" E'{}'", quoted.replace('\\', "\\\\"))
    } else {
        format!("'{quoted}'")
    }
}

fn with_backslashes(value: &str, is_special: fn(char) -> bool) -> String {
    let mut escaped = String::with_capacity(value.len());
    for letter in value.chars() {
        if letter == '\\' || is_special(letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

/// Returns a word for a shell.
#[must_use]
pub fn shell_word(word: &str) -> String {
    shlex::Quoter::new().allow_nul(true).quote(word).unwrap_or_default().into_owned()
}

/// Encodes a user, a password or a database for a URL (RFC 3986).
#[must_use]
pub fn url_part(text: &str) -> String {
    let is_unreserved = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
    text.bytes()
        .map(|b| if is_unreserved(b) { char::from(b).to_string() } else { format!("%{b:02X}") })
        .collect()
}
