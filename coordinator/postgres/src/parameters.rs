//! Checks parameters and version of the installed server: removes parameters that it does not
//! support, and finds those that need a restart.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::Context as _;
use matriarch_config::{postgres_parameters, quantity};
use matriarch_os::program::{CommandError, Output, Program};

use crate::query::{PostgresSession, QueryError};
use crate::{Paths, conf};

/// Time limit for the server's program.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The type and range of a parameter.
#[derive(Debug, Clone, PartialEq)]
struct ParameterRule {
    is_number: bool,
    least: f64,
    most: f64,
}

/// All parameters of the installed server (`postgres --describe-config`).
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ParameterCatalog(BTreeMap<String, ParameterRule>);

impl ParameterCatalog {
    /// Reads them from the installed server.
    pub async fn read(paths: &Paths) -> Result<Self, CommandError> {
        let program = Program::new(paths.program("postgres")).arg("--describe-config").in_c_locale();
        Ok(Self::parse(&program.succeed(TIMEOUT).await?.text()))
    }

    fn parse(text: &str) -> Self {
        let rule = |line: &str| {
            let fields: Vec<&str> = line.split('\t').collect();
            let number = |at: usize| fields.get(at).and_then(|text| text.parse().ok());
            let rule = ParameterRule {
                is_number: matches!(fields.get(3), Some(&("INTEGER" | "REAL"))),
                least: number(5).unwrap_or(f64::MIN),
                most: number(6).unwrap_or(f64::MAX),
            };
            fields.first().map(|name| (name.to_lowercase(), rule))
        };
        Self(text.lines().filter_map(rule).collect())
    }

    /// Removes parameters that the server does not know (P142) or cannot parse, and moves numbers
    /// into the valid range (P143). Returns the changes.
    ///
    /// The installed server checks the values without the files of the node. Names with a dot
    /// belong to extensions and are accepted.
    pub async fn make_valid(
        &self,
        paths: &Paths,
        parameters: &mut BTreeMap<String, String>,
    ) -> Result<Vec<Correction>, CommandError> {
        let mut changes = Vec::new();
        parameters.retain(|name, value| {
            let why = postgres_parameters::why_uncheckable(value);
            let why = why.or((!postgres_parameters::is_name(name)).then_some("is not a parameter"));
            changes.extend(why.map(|why| Correction::leave_out(format!("{} {why}", name.escape_debug()))));
            why.is_none()
        });
        // The server reports one error at a time. Each needs one or two more rounds.
        for _ in 0..=2 * parameters.len() {
            let Some(message) = first_error(paths, parameters).await? else { break };
            let Some((name, value)) = parameters.iter().find(|(name, _)| message.names(name)) else {
                let cause = format!("Postgres does not accept its parameters as they are: {}", message.0);
                changes.push(Correction { cause, action: "they are kept".to_owned() });
                break;
            };
            let (name, value) = (name.clone(), value.clone());
            match self.nearest_valid(&name, &value, &message).filter(|near| *near != value) {
                Some(near) => {
                    let cause = format!("{name} cannot be {value} in this version of Postgres");
                    changes.push(Correction { cause, action: format!("{near} is used") });
                    parameters.insert(name, near);
                }
                None => {
                    changes.push(Correction::leave_out(match message.0.starts_with("unrecognized") {
                        true => format!("this version of Postgres has no parameter {name}"),
                        false => format!("Postgres cannot read {name}: {}", message.0),
                    }));
                    parameters.remove(&name);
                }
            }
        }
        Ok(changes)
    }

    /// Returns the nearest valid value, if the value is a number out of range.
    fn nearest_valid(&self, name: &str, value: &str, message: &ConfigErrorMessage) -> Option<String> {
        let rule = self.0.get(name).filter(|rule| rule.is_number)?;
        let outside = message.0.split_once(" is outside the valid range");
        let number = match outside {
            // The message has the number in the unit of the range.
            Some((number, _)) => number.split(' ').next()?.parse::<f64>().ok()?,
            None if message.0.contains("exceeds integer range") => match value.trim().starts_with('-') {
                true => f64::MIN,
                false => f64::MAX,
            },
            None => return None,
        };
        Some(number.clamp(rule.least, rule.most).to_string())
    }
}

/// What a member does with a parameter that its server would refuse.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Correction {
    /// What is wrong.
    pub cause: String,
    action: String,
}

impl Correction {
    fn leave_out(cause: String) -> Self {
        Self { cause, action: "it is left out".to_owned() }
    }
}

impl std::fmt::Display for Correction {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}; {}", self.cause, self.action)
    }
}

/// An error message of the server about its configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConfigErrorMessage(pub String);

impl ConfigErrorMessage {
    /// Returns the first error in the output, with its hint.
    pub fn read(output: &str) -> Option<Self> {
        let mut lines =
            output.lines().skip_while(|line| text_after(line, &["FATAL:", "ERROR:", "LOG:"]).is_none());
        let what = text_after(lines.next()?, &["FATAL:", "ERROR:", "LOG:"])?;
        let more = lines.map_while(|line| text_after(line, &["DETAIL:", "HINT:"]));
        Some(Self(std::iter::once(what).chain(more).collect::<Vec<_>>().join(": ")))
    }

    /// True if it is about this parameter, whose name is in lower case.
    pub fn names(&self, name: &str) -> bool {
        self.0.to_lowercase().contains(&format!("\"{name}\""))
    }
}

fn text_after<'a>(line: &'a str, marks: &[&str]) -> Option<&'a str> {
    marks.iter().find_map(|mark| line.split_once(mark)).map(|(_, text)| text.trim())
}

/// Parameters with file paths. They are not checked here.
const PLACES: [&str; 4] = ["config_file", "data_directory", "hba_file", "ident_file"];

/// Returns the first error that the server finds in these values.
async fn first_error(
    paths: &Paths,
    parameters: &BTreeMap<String, String>,
) -> Result<Option<ConfigErrorMessage>, CommandError> {
    let mut checked = parameters.clone();
    checked.retain(|name, _| !PLACES.contains(&name.as_str()));
    if checked.is_empty() {
        return Ok(None);
    }
    let errors = read_alone(paths, &checked).await?.errors();
    let lines: Vec<&str> = errors.lines().filter(|line| !line.contains(NO_AUTO_CONF)).collect();
    let Some(message) = ConfigErrorMessage::read(&lines.join("\n")) else { return Ok(None) };
    // An error in a name comes with the number of its line, which says nothing to the operator.
    let at_line = message.0.split_once(&format!(" in file \"{INPUT}\" line ")).and_then(|(_, after)| {
        let number: usize = after.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()?;
        checked.keys().nth(number.checked_sub(1)?)
    });
    let unknown = |name| ConfigErrorMessage(format!("unrecognized configuration parameter \"{name}\""));
    Ok(Some(at_line.map_or(message, unknown)))
}

/// The standard input of a program, as a file.
const INPUT: &str = "/proc/self/fd/0";
/// The file that a server without a data directory misses.
const NO_AUTO_CONF: &str = "\"/dev/null/postgresql.auto.conf\"";

/// Lets the server read only these parameters, one on each line. They are its input, because they may hold keys, and
/// every user of the host can read arguments.
async fn read_alone(paths: &Paths, parameters: &BTreeMap<String, String>) -> Result<Output, CommandError> {
    let lines: String = parameters.iter().map(|(name, value)| conf::line(name, value)).collect();
    let bin_dir = paths.bin_dir.as_ref().and_then(|dir| std::path::absolute(dir).ok());
    let program = Program::new(Paths { bin_dir, ..paths.clone() }.program("postgres"))
        .args(["-C", "port", "-D", "/dev/null", &format!("--config-file={INPUT}")])
        // The parameters must not change or hide the answer.
        .args(["--log_destination=stderr", "--log_min_messages=warning", "--log_error_verbosity=default"])
        .args(["--log_line_prefix=", "--lc_messages=C"])
        // After sudo, the server may be unable to enter the working directory.
        .in_dir("/");
    program.input(lines).in_c_locale().run(TIMEOUT).await
}

/// Returns true if the installed server takes this value.
pub async fn accepts(paths: &Paths, name: &str, value: &str) -> bool {
    let parameters = BTreeMap::from([(name.to_owned(), value.to_owned())]);
    read_alone(paths, &parameters).await.is_ok_and(|answer| answer.code == Some(0))
}

/// A parameter that needs a restart: its current and its new value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PendingParameter {
    /// The current value, as the server shows it.
    pub old: String,
    /// The new value, as configured.
    pub new: String,
}

/// Returns the parameters that need a restart (P150): their current value differs from the wanted
/// one, or the server reports it.
///
/// The server alone cannot tell, because values on its command line hide those in the files.
/// `shared_preload_libraries` is there too (`preload`), so it is compared with the files.
/// Recovery settings are ignored: a primary does not use them.
pub async fn pending_restart(
    session: &PostgresSession,
    wanted: &BTreeMap<String, String>,
) -> Result<BTreeMap<String, PendingParameter>, QueryError> {
    let rows = session
        .simple(
            "SELECT lower(name), setting, unit, vartype, current_setting(name), \
             CASE WHEN is_ours THEN setting <> coalesce(in_file, '') \
             ELSE pending_restart AND (source <> 'default' OR in_file IS NOT NULL) END, \
             source = 'override', in_file, \
             min_val, max_val, array_to_string(enumvals, ',') \
             FROM pg_settings s, \
             LATERAL (SELECT name = 'shared_preload_libraries' AND source = 'command line') o (is_ours), \
             LATERAL (SELECT CASE WHEN pending_restart OR is_ours THEN (SELECT f.setting FROM pg_file_settings f \
             WHERE lower(f.name) = lower(s.name) ORDER BY f.seqno DESC LIMIT 1) END) w (in_file) \
             WHERE context = 'postmaster' \
             AND name NOT LIKE 'recovery\\_target%' \
             AND name NOT IN ('restore_command', 'primary_conninfo', 'primary_slot_name')",
        )
        .await?;
    let mut pending = BTreeMap::new();
    for row in rows {
        let field = |at: usize| row.get(at).cloned().flatten().unwrap_or_default();
        let (name, setting, shown) = (field(0), field(1), field(4));
        let range = ParameterRange {
            kind: field(3),
            unit: field(2),
            least: field(8),
            most: field(9),
            words: field(10),
        };
        let Some(new) = wanted.get(&name) else {
            if field(5) == "t" {
                // The parameter was removed from the files, so the default will apply.
                let new = row.get(7).cloned().flatten().unwrap_or_else(|| "(the default)".to_owned());
                pending.insert(name, PendingParameter { old: shown, new });
            }
            continue;
        };
        // For `-1` (or 0 for some parameters) the server shows the size that it chose.
        let chosen = field(6) == "t" && field(5) != "t";
        let same = match name.as_str() {
            "cluster_name" => setting == shown_name(new, session.version()),
            // The server raises a lower value to its minimum of 4 blocks without a message.
            "wal_buffers"
                if quantity::in_unit(new, "8kB").is_some_and(|blocks| (0.0..4.0).contains(&blocks)) =>
            {
                setting == "4"
            }
            // Addresses and paths are shown as they were configured.
            _ => range.is_same(&setting, new),
        };
        if !chosen && !same {
            pending.insert(name, PendingParameter { old: shown, new: new.clone() });
        }
    }
    Ok(pending)
}

/// Returns true if a parameter of the running server is lower than these limits of its primary.
pub async fn are_lower(
    session: &PostgresSession,
    limits: &BTreeMap<&'static str, i64>,
) -> Result<bool, QueryError> {
    let rows = session.simple("SELECT name, setting FROM pg_settings WHERE name LIKE 'max\\_%'").await?;
    Ok(rows.iter().any(|row| {
        let [Some(name), Some(value)] = row.as_slice() else { return false };
        let limit = limits.get(name.as_str()).copied();
        limit.zip(value.parse::<i64>().ok()).is_some_and(|(limit, has)| has < limit)
    }))
}

/// The type and range of a parameter, from `pg_settings`.
#[derive(Debug, Default)]
struct ParameterRange {
    /// The type.
    kind: String,
    /// The unit of `least`, `most` and the current value.
    unit: String,
    least: String,
    most: String,
    /// The values of an enumeration.
    words: String,
}

impl ParameterRange {
    /// Returns true if the configured value equals the current one. Also returns true for an
    /// invalid value, because a restart would not change anything.
    fn is_same(&self, current: &str, configured: &str) -> bool {
        let (current, configured) = (current.trim(), configured.trim());
        let switches = (quantity::switch(current), quantity::switch(configured));
        match self.kind.as_str() {
            "bool" => switches.1.is_none() || switches.0 == switches.1,
            "integer" | "real" => {
                let whole =
                    |number: f64| if self.kind == "integer" { quantity::whole(number) } else { number };
                let Some(wanted) = quantity::in_unit(configured, &self.unit).map(whole) else { return true };
                let bound = |bound: &str, default: f64| bound.parse().unwrap_or(default);
                let valid = bound(&self.least, f64::MIN)..=bound(&self.most, f64::MAX);
                // The server shows six digits of a fraction.
                let near = |shown: f64| (shown - wanted).abs() <= 1e-5 * shown.abs().max(wanted.abs());
                !valid.contains(&wanted)
                    || quantity::in_unit(current, "").is_some_and(|shown| match self.kind.as_str() {
                        "integer" => shown == wanted,
                        _ => near(shown),
                    })
            }
            "enum" => match switches {
                (Some(one), Some(other)) => one == other,
                _ => {
                    let known = self.words.split(',').any(|word| word.eq_ignore_ascii_case(configured));
                    !known && switches.1.is_none() || current.eq_ignore_ascii_case(configured)
                }
            },
            _ => current == configured,
        }
    }
}

/// Returns a cluster name as the server shows it: at most 63 bytes, and with a replacement for each
/// byte that is not ASCII.
fn shown_name(written: &str, version: u32) -> String {
    let sign = |byte: u8| match byte {
        b' '..=b'~' => char::from(byte).to_string(),
        _ if version >= 160_000 => format!("\\x{byte:02x}"),
        _ => "?".to_owned(),
    };
    written.bytes().take(63).map(sign).collect()
}

/// Returns the `server_version_num` of the installed `postgres`.
///
/// # Errors
/// Fails if the program is missing or its output is unexpected.
pub async fn installed_version(paths: &Paths) -> anyhow::Result<u32> {
    let program = paths.program("postgres");
    let output =
        Program::new(&program).arg("--version").succeed(Duration::from_secs(5)).await.with_context(|| {
            format!(
                "{} does not run: install PostgreSQL 13 or later, or set postgresql.bin_dir to where it is",
                program.display()
            )
        })?;
    parse(&output.text())
        .with_context(|| format!("{} --version printed {:?}", program.display(), output.text()))
}

/// Returns the major version of a data directory. `None` if `PG_VERSION` cannot be read.
pub fn major_of_data(data_dir: &std::path::Path) -> Option<u32> {
    std::fs::read_to_string(data_dir.join("PG_VERSION")).ok()?.trim().parse().ok()
}

/// Returns an error message if the installed programs have another major version than the data.
pub fn version_mismatch(paths: &Paths, installed: u32) -> Option<String> {
    let of_data = std::fs::read_to_string(paths.data_dir.join("PG_VERSION")).ok()?;
    let (of_data, major) = (of_data.trim(), installed / 10_000);
    (major > 0 && of_data != major.to_string()).then(|| {
        format!(
            "the data in {} are of PostgreSQL {of_data}, and the programs of {major}: set postgresql.bin_dir to those of {of_data}",
            paths.data_dir.display()
        )
    })
}

/// Parses `postgres (PostgreSQL) 15.20 (Debian …)`. A beta version counts as minor version 0.
fn parse(text: &str) -> Option<u32> {
    let version = text.split_whitespace().find(|word| word.starts_with(|c: char| c.is_ascii_digit()))?;
    let digits =
        |part: &str| part.chars().take_while(char::is_ascii_digit).collect::<String>().parse::<u32>().ok();
    let (major, minor) = version.split_once('.').unwrap_or((version, "0"));
    Some(digits(major)? * 10_000 + digits(minor).unwrap_or(0))
}
#[cfg(test)]
mod tests {
    use super::*;

    const DESCRIBED: &str = "autovacuum_naptime\tsighup\tAutovacuum\tINTEGER\t0\t1\t2147483\tTime\t\n\
        max_connections\tpostmaster\tx\tINTEGER\t0\t1\t262143\tSets\t\njit\tuser\tx\tBOOLEAN\tFALSE\t\t\tAllow\t\n";

    /// P143.
    #[test]
    fn numbers_are_brought_into_the_servers_range() {
        let catalog = ParameterCatalog::parse(DESCRIBED);
        let near = |name: &str, value: &str, said: &str| {
            let said = format!("2026-12-18 03:00:42.543 GMT [1251] FATAL:  {said}\n");
            catalog.nearest_valid(name, value, &ConfigErrorMessage::read(&said).unwrap())
        };
        let low = "0 s is outside the valid range for parameter \"autovacuum_naptime\" (1 .. 2147483)";
        assert_eq!(near("autovacuum_naptime", "0", low).as_deref(), Some("1"));
        let big = "invalid value for parameter \"max_connections\": \"99999999999\"\nx HINT:  Value exceeds integer range.";
        assert_eq!(near("max_connections", "99999999999", big).as_deref(), Some("262143"));
        let word = "invalid value for parameter \"max_connections\": \"many\"";
        assert_eq!(near("max_connections", "many", word), None);
        assert_eq!(near("jit", "2", "parameter \"jit\" requires a Boolean value"), None);
        assert_eq!(
            ConfigErrorMessage::read("postgres does not know where to find the server configuration file.\n"),
            None
        );
    }

    fn is_same(kind: &str, unit: &str, in_force: &str, written: &str) -> bool {
        let takes =
            ParameterRange { kind: kind.to_owned(), unit: unit.to_owned(), ..ParameterRange::default() };
        takes.is_same(in_force, written)
    }

    #[test]
    fn values_are_compared_as_the_server_means_them() {
        assert!(is_same("integer", "8kB", "16384", "128MB"));
        assert!(!is_same("integer", "8kB", "16384", "256MB"));
        assert!(is_same("integer", "8kB", "2048", "2048"));
        assert!(is_same("integer", "", "100", " 100 "));
        assert!(is_same("integer", "s", "300", "5min"));
        assert!(is_same("integer", "ms", "1000", "1s"));
        assert!(is_same("bool", "", "on", "TRUE") && !is_same("bool", "", "on", "off"));
        assert!(is_same("enum", "", "replica", "Replica"));
        assert!(is_same("string", "", "a, b", "a, b\n") && !is_same("string", "", "a", "b"));
        assert!(is_same("integer", "", "504", "0770") && is_same("integer", "", "16", "0x10"));
        assert!(is_same("integer", "", "0777", "0777") && is_same("integer", "", "0777", "511"));
        assert!(is_same("integer", "8kB", "12", "100kB"), "a half goes to the even number");
        assert!(is_same("integer", "MB", "0", "0.5MB") && is_same("integer", "MB", "2", "1.5MB"));
        assert!(is_same("integer", "kB", "31561728", "30.1GB"), "rounded to megabytes first");
        assert!(is_same("integer", "kB", "8192", "010MB") && is_same("integer", "", "1000", "1e3"));
        assert!(is_same("real", "", "0.333333", "0.33333333") && !is_same("real", "", "0.3", "0.4"));
    }

    /// A restart does not help if the server cannot accept the value.
    #[test]
    fn nothing_waits_for_a_value_that_no_server_takes() {
        let range = ParameterRange {
            kind: "integer".into(),
            least: "100".into(),
            most: "1000".into(),
            ..ParameterRange::default()
        };
        assert!(range.is_same("5000", "50") && range.is_same("5000", "many") && !range.is_same("500", "600"));
        let words =
            ParameterRange { kind: "enum".into(), words: "off,on,try".into(), ..ParameterRange::default() };
        assert!(words.is_same("try", "perhaps") && !words.is_same("try", "on") && words.is_same("on", "yes"));
        assert!(is_same("bool", "", "on", "perhaps"));
    }

    #[test]
    fn a_clusters_name_is_compared_as_it_is_shown() {
        assert_eq!(shown_name("B\u{fc}ro", 150_000), "B??ro");
        assert_eq!(shown_name("B\u{fc}ro", 160_000), "B\\xc3\\xbcro");
        assert_eq!(shown_name(&"a".repeat(70), 150_000).len(), 63);
    }
}

#[cfg(test)]
mod version_tests {
    use super::parse;

    #[test]
    fn versions_are_read() {
        assert_eq!(parse("postgres (PostgreSQL) 15.20 (Debian 15.20-0+deb12u1)\n"), Some(150_020));
        assert_eq!(parse("postgres (PostgreSQL) 18beta1"), Some(180_000));
        assert_eq!(parse("nonsense"), None);
    }
}
