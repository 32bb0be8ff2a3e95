//! Checks the values of Postgres parameters. The table covers all supported versions. The installed
//! server is checked separately.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use crate::problem::{Problem, ValueOrigin};
use crate::quantity;

const TABLE: &str = include_str!("postgres_parameters.txt");

/// The type of a parameter.
#[derive(Debug, Clone, Copy, PartialEq)]
enum ParameterType {
    Number { whole: bool, least: f64, most: f64, unit: &'static str },
    Word { or_switch: bool, words: &'static str },
    Switch,
    Text,
}

static TYPES: LazyLock<BTreeMap<&str, ParameterType>> = LazyLock::new(|| rows().collect());

fn type_of(name: &str) -> Option<ParameterType> {
    TYPES.get(name.to_ascii_lowercase().as_str()).copied()
}

fn rows() -> impl Iterator<Item = (&'static str, ParameterType)> {
    TABLE.lines().filter(|line| !line.starts_with('#')).filter_map(|line| {
        let (name, value_type) = line.split_once(' ')?;
        let (kind, rest) = value_type.split_once(' ').unwrap_or((value_type, ""));
        let value_type = match kind {
            "integer" | "real" => {
                let mut words = rest.split(' ');
                let mut number = || words.next()?.parse().ok();
                let (least, most) = (number()?, number()?);
                ParameterType::Number {
                    whole: kind == "integer",
                    least,
                    most,
                    unit: words.next().unwrap_or(""),
                }
            }
            "switch" | "word" => ParameterType::Word { or_switch: kind == "switch", words: rest },
            "bool" => ParameterType::Switch,
            _ => ParameterType::Text,
        };
        Some((name, value_type))
    })
}

/// Returns true if this is a valid parameter name. Other names could add lines to the configuration
/// files, or make Postgres read another file.
#[must_use]
pub fn is_name(name: &str) -> bool {
    let legal = |c: char| c.is_alphanumeric() || matches!(c, '_' | '$' | '.');
    let is_directive =
        ["include", "include_dir", "include_if_exists"].iter().any(|word| name.eq_ignore_ascii_case(word));
    name.starts_with(|c: char| c.is_alphabetic() || c == '_') && name.chars().all(legal) && !is_directive
}

/// Returns why Postgres would refuse this value, and what to write. `None` for parameters that are
/// not in the table, for example those of extensions.
#[must_use]
pub fn refusal(name: &str, value: &str) -> Option<(String, String)> {
    if !is_name(name) {
        let advice =
            "use letters, digits, _, $ and dots, and begin with a letter; to include a file, use custom_conf";
        return Some(("is not a valid parameter name".to_owned(), advice.to_owned()));
    }
    if let Some(found) = why_uncheckable(value) {
        return Some((found.to_owned(), "write another value".to_owned()));
    }
    let value_type = type_of(name)?;
    let unreadable = |advice: String| Some((format!("is {value:?}, which Postgres cannot read"), advice));
    match value_type {
        ParameterType::Text => None,
        ParameterType::Switch if quantity::switch(value).is_none() => {
            unreadable("write on or off".to_owned())
        }
        ParameterType::Switch => None,
        ParameterType::Word { or_switch, words } => {
            let given = value.trim();
            let known = words.split(',').any(|word| word.eq_ignore_ascii_case(given));
            let or = if or_switch { "on, off, " } else { "" };
            let wanted = words.replace(',', ", ");
            let is_valid = known || or_switch && quantity::switch(given).is_some();
            (!is_valid)
                .then(|| unreadable(format!("write one of {or}{}", wanted.trim_matches([',', ' ']))))?
        }
        ParameterType::Number { whole, least, most, unit } => match quantity::in_unit(value, unit) {
            None => unreadable(format!("write {}", wanted_number(unit))),
            Some(number) => {
                let number = if whole { quantity::whole(number) } else { number };
                let is_out_of_range = !(least..=most).contains(&number);
                let range = match most < 1e300 {
                    true => format!("write {least} to {most}{}", in_words(unit)),
                    false => format!("write at least {least}"),
                };
                is_out_of_range.then(|| (format!("is {value:?}, which is out of range"), range))
            }
        },
    }
}

/// Returns why Postgres cannot be asked about this value: it cannot be an argument of a program.
#[must_use]
pub fn why_uncheckable(value: &str) -> Option<&'static str> {
    match value {
        _ if value.contains('\0') => Some("has a zero byte"),
        _ if value.len() > 64 << 10 => Some("is longer than 64 kB"),
        _ => None,
    }
}

/// Returns true if the value of this parameter is a number, a switch or a word of a list.
pub(crate) fn has_fixed_values(name: &str) -> bool {
    type_of(name).is_some_and(|value_type| value_type != ParameterType::Text)
}

/// Returns true if Postgres has a parameter with this name.
pub(crate) fn is_parameter(name: &str) -> bool {
    type_of(name).is_some()
}

/// The most similar parameter, if Postgres has none with this name.
#[must_use]
pub fn similar_name(name: &str) -> Option<&'static str> {
    let name = name.to_ascii_lowercase();
    if name.contains('.') || is_parameter(&name) {
        return None;
    }
    let alike = TYPES.keys().copied().filter(|known| known.len().abs_diff(name.len()) <= 1 + known.len() / 8);
    let near = alike.map(|known| (strsim::damerau_levenshtein(&name, known), known));
    near.filter(|(distance, known)| *distance <= 1 + known.len() / 8).min().map(|(_, known)| known)
}

/// The warning for a misspelt parameter name.
pub(crate) fn mistyped(place: &ValueOrigin, path: &str, name: &str) -> Option<Problem> {
    let suggestion = similar_name(name)?;
    let found = "is not a Postgres parameter, so members ignore it";
    Some(Problem::warning(place, path, found, format!("did you mean {suggestion}?")))
}

fn wanted_number(unit: &str) -> &'static str {
    match unit {
        "" => "a plain number",
        unit if unit.ends_with('B') => "a size such as 64MB: its units are B, kB, MB, GB and TB",
        _ => "a time such as 30s: its units are us, ms, s, min, h and d",
    }
}

fn in_words(unit: &str) -> String {
    match unit {
        "" => String::new(),
        unit if unit.starts_with(|c: char| c.is_ascii_digit()) => format!(" (counted in {unit})"),
        unit => format!(" {unit}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_postgres_cannot_read_is_refused() {
        let wrong = [
            ("shared_buffers", "12XB"),
            ("shared_buffers", "12s"),
            ("Work_Mem", "99999GB"),
            ("work_mem", ""),
            ("max_connections", "10MB"),
            ("autovacuum_naptime", "0"),
            ("autovacuum", "maybe"),
            ("autovacuum", "o"),
            ("synchronous_commit", "remotely"),
            ("default_transaction_isolation", "committed"),
            ("random_page_cost", "cheap"),
            ("work_mem = '1MB'\nfsync", "off"),
            ("x#", "1"),
            ("", "1"),
        ];
        for (name, value) in wrong {
            assert!(refusal(name, value).is_some(), "{name} = {value}");
        }
        let (found, advice) = refusal("shared_buffers", "12XB").unwrap();
        assert_eq!(found, "is \"12XB\", which Postgres cannot read");
        assert_eq!(advice, "write a size such as 64MB: its units are B, kB, MB, GB and TB");
    }

    #[test]
    fn what_postgres_can_read_passes() {
        let right = [
            ("shared_buffers", "1.5 GB"),
            ("shared_buffers", "16384"),
            ("shared_buffers", "0x4000"),
            ("autovacuum_naptime", "10min"),
            ("autovacuum", "TRUE"),
            ("autovacuum", "of"),
            ("log_min_duration_statement", "-1"),
            ("synchronous_commit", "Remote_Write"),
            ("synchronous_commit", "off"),
            ("default_transaction_isolation", "read committed"),
            ("random_page_cost", "1.1e0"),
            ("archive_command", "cp %p /x"),
            ("my.extension", "whatever"),
            ("a_parameter_of_the_future", "?"),
        ];
        for (name, value) in right {
            assert_eq!(refusal(name, value), None, "{name} = {value}");
        }
    }

    #[test]
    fn a_mistyped_name_has_a_neighbour() {
        assert_eq!(similar_name("wrk_mem"), Some("work_mem"));
        assert_eq!(similar_name("work_mem"), None);
        assert_eq!(similar_name("auto_explain.log_analyze"), None);
        assert_eq!(similar_name("nothing_of_the_kind"), None);
    }
}
