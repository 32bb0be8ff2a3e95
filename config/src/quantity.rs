//! Parses durations, sizes, booleans and numbers as in Postgres and Patroni (`30`, `"10s"`,
//! `"500ms"`, `64MB`, `on`, `yes`, `1_000`).

use std::time::Duration;

use serde_json::{Number, Value};

/// Parses `on`, `true`, `yes`, `1` and their opposites. Case does not matter.
#[must_use]
pub fn boolean(text: &str) -> Option<bool> {
    match text.trim().to_ascii_lowercase().as_str() {
        "on" | "true" | "yes" | "1" => Some(true),
        "off" | "false" | "no" | "0" => Some(false),
        _ => None,
    }
}

/// True if a JSON value is one that [`boolean`] reads as true.
#[must_use]
pub fn is_on(value: &serde_json::Value) -> bool {
    value.as_bool().or_else(|| boolean(value.as_str()?)).unwrap_or(value.as_i64() == Some(1))
}

/// Parses a whole number: decimal, `1_000`, `0x1F` or `0o755`. A zero fraction (`30.0`) is removed.
#[must_use]
pub fn integer(text: &str) -> Option<i64> {
    let text = text.trim();
    let (sign, digits) = match text.strip_prefix('-') {
        Some(rest) => (-1_i128, rest),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    let digits = digits.replace('_', "");
    let magnitude = if let Some(hex) = digits.strip_prefix("0x") {
        parse_radix(hex, 16)?
    } else if let Some(octal) = digits.strip_prefix("0o") {
        parse_radix(octal, 8)?
    } else {
        let whole = match digits.split_once('.') {
            Some((whole, fraction)) if !fraction.is_empty() && fraction.bytes().all(|b| b == b'0') => whole,
            Some(_) => return None,
            None => digits.as_str(),
        };
        parse_radix(whole, 10)?
    };
    i64::try_from(sign * magnitude).ok()
}

/// Parses file permissions. They are always octal, with or without a leading zero.
#[must_use]
pub fn permissions(text: &str) -> Option<u32> {
    let digits = text.trim().trim_start_matches("0o");
    u32::try_from(parse_radix(digits, 8)?).ok().filter(|mode| *mode <= 0o777)
}

fn parse_radix(digits: &str, radix: u32) -> Option<i128> {
    let plain = !digits.is_empty() && digits.chars().all(|c| c.is_digit(radix));
    plain.then(|| i128::from_str_radix(digits, radix).ok()).flatten()
}

/// Parses a duration. The default unit is seconds. Units: us, ms, s, min, h, d.
#[must_use]
pub fn seconds(text: &str) -> Option<Duration> {
    let (number, unit) = split_unit(text)?;
    let scale = match unit {
        "us" => 1e-6,
        "ms" => 1e-3,
        "" | "s" => 1.0,
        "min" => 60.0,
        "h" => 3_600.0,
        "d" => 86_400.0,
        _ => return None,
    };
    // The limit of about 30 years prevents an overflow when durations are added.
    let seconds = number * scale;
    (0.0..1e9).contains(&seconds).then(|| Duration::try_from_secs_f64(seconds).ok()).flatten()
}

/// Parses a size. The default unit is bytes. Units: B, kB, MB, GB, TB, as powers of 1024 like in
/// Postgres.
#[must_use]
pub fn bytes(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text)?;
    let power = match unit {
        "" | "B" => 0,
        "kB" | "KB" | "k" | "K" => 1,
        "MB" | "M" => 2,
        "GB" | "G" => 3,
        "TB" | "T" => 4,
        _ => return None,
    };
    let size = number * 1024_f64.powi(power);
    // Above 2^53, a float cannot represent every whole number.
    (0.0..9.0e15).contains(&size).then_some(size.round() as u64)
}

/// Parses a size like [`bytes`], but the default unit is MiB (`wal_keep_size`).
#[must_use]
pub fn mebibytes(text: &str) -> Option<u64> {
    let (number, unit) = split_unit(text)?;
    if unit.is_empty() {
        return (0.0..9.0e9).contains(&number).then_some(number.round() as u64);
    }
    bytes(text).map(|size| size.div_ceil(1024 * 1024))
}

/// Parses a boolean like Postgres: also prefixes of true, false, yes and no.
#[must_use]
pub fn switch(text: &str) -> Option<bool> {
    let text = text.trim().to_ascii_lowercase();
    let begins = |word: &str| !text.is_empty() && word.starts_with(&text);
    match text.as_str() {
        "on" | "1" => Some(true),
        "of" | "off" | "0" => Some(false),
        _ if begins("true") || begins("yes") => Some(true),
        _ if begins("false") || begins("no") => Some(false),
        _ => None,
    }
}

/// Parses a number of a Postgres parameter and converts it to `unit` (`8kB`, `ms`, or none), like
/// `guc.c`. `0x` means hexadecimal and a leading 0 octal. A fraction is rounded to the next smaller
/// unit.
#[must_use]
pub fn in_unit(text: &str, unit: &str) -> Option<f64> {
    let text = text.trim();
    let (sign, unsigned) = match text.strip_prefix('-') {
        Some(rest) => (-1.0, rest),
        None => (1.0, text.strip_prefix('+').unwrap_or(text)),
    };
    let (number, given) = number(unsigned)?;
    let (number, given) = (sign * number, given.trim());
    if given.is_empty() {
        return Some(number);
    }
    let start = unit.find(|c: char| c.is_ascii_alphabetic())?;
    let (blocks, unit) = unit.split_at(start);
    let ((given_kind, scale), (target_kind, unit)) = (unit_size(given)?, unit_size(unit)?);
    let smaller = match given {
        "B" | "us" => scale,
        "min" | "h" => scale / 60.0,
        "d" => scale / 24.0,
        "s" | "ms" => scale / 1000.0,
        _ => scale / 1024.0,
    };
    let amount = (number * scale / smaller).round_ties_even() * smaller;
    (given_kind == target_kind).then(|| amount / (blocks.parse::<f64>().unwrap_or(1.0) * unit))
}

/// Rounds like Postgres for whole-number parameters: a half is rounded to the even number.
#[must_use]
pub fn whole(number: f64) -> f64 {
    number.round_ties_even()
}

/// Splits a text without a sign into its number and the rest.
fn number(text: &str) -> Option<(f64, &str)> {
    let leading = |text: &str, is: fn(&u8) -> bool| text.bytes().take_while(&is).count();
    if let Some(hex) = text.strip_prefix("0x").or_else(|| text.strip_prefix("0X")) {
        let (digits, rest) = hex.split_at(leading(hex, u8::is_ascii_hexdigit));
        return u32::from_str_radix(digits, 16).ok().map(|number| (f64::from(number), rest));
    }
    let whole = leading(text, u8::is_ascii_digit);
    let bytes = text.as_bytes();
    let mut end = whole;
    if bytes.get(end) == Some(&b'.') {
        end += 1 + bytes.iter().skip(end + 1).take_while(|byte| byte.is_ascii_digit()).count();
    }
    if matches!(bytes.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(bytes.get(end + 1), Some(b'+' | b'-')));
        let digits = bytes.iter().skip(end + 1 + sign).take_while(|byte| byte.is_ascii_digit()).count();
        end += if digits > 0 { 1 + sign + digits } else { 0 };
    }
    let (written, rest) = text.split_at(end);
    // File modes are octal.
    let number = match end == whole && whole > 1 && written.starts_with('0') {
        true => f64::from(u32::from_str_radix(written, 8).ok()?),
        false => written.parse::<f64>().ok().filter(|number| number.is_finite())?,
    };
    Some((number, rest))
}

/// Removes the underscores of a YAML 1.1 number such as `6_000`. `None` for other texts.
pub(crate) fn plain_number(text: &str) -> Option<String> {
    let digits = text.trim_start_matches(['-', '+']);
    let all = digits.bytes().all(|byte| byte.is_ascii_digit() || matches!(byte, b'_' | b'.'));
    let is_number = text.contains('_') && digits.starts_with(|c: char| c.is_ascii_digit()) && all;
    let plain = text.replace('_', "");
    (is_number && plain.parse::<f64>().is_ok()).then_some(plain)
}

/// The kind of a Postgres unit, and its size in bytes or microseconds.
fn unit_size(unit: &str) -> Option<(char, f64)> {
    Some(match unit {
        "B" => ('b', 1.0),
        "kB" => ('b', 1024.0),
        "MB" => ('b', 1024.0 * 1024.0),
        "GB" => ('b', 1024.0 * 1024.0 * 1024.0),
        "TB" => ('b', 1024.0 * 1024.0 * 1024.0 * 1024.0),
        "us" => ('t', 1.0),
        "ms" => ('t', 1e3),
        "s" => ('t', 1e6),
        "min" => ('t', 60e6),
        "h" => ('t', 3600e6),
        "d" => ('t', 86_400e6),
        _ => return None,
    })
}

fn split_unit(text: &str) -> Option<(f64, &str)> {
    let text = text.trim();
    let end = text.find(|c: char| !(c.is_ascii_digit() || c == '.' || c == '_')).unwrap_or(text.len());
    let (number, unit) = text.split_at(end);
    let number = number.replace('_', "").parse::<f64>().ok()?;
    Some((number, unit.trim()))
}

/// Converts a plain scalar like YAML 1.1. Patroni writes such values to the store.
pub(crate) fn yaml_json(text: &str) -> Value {
    match text {
        "" | "~" | "null" | "Null" | "NULL" => return Value::Null,
        "yes" | "Yes" | "YES" | "on" | "On" | "ON" | "true" | "True" | "TRUE" => return Value::Bool(true),
        "no" | "No" | "NO" | "off" | "Off" | "OFF" | "false" | "False" | "FALSE" => {
            return Value::Bool(false);
        }
        _ => {}
    }
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let octal =
        unsigned.len() > 1 && unsigned.starts_with('0') && unsigned.bytes().all(|b| b.is_ascii_digit());
    if octal {
        let sign = if text.starts_with('-') { -1_i128 } else { 1 };
        let value = parse_radix(unsigned, 8).and_then(|n| i64::try_from(sign * n).ok());
        return value.map_or_else(|| Value::String(text.to_owned()), Value::from);
    }
    let is_whole = unsigned.starts_with(|c: char| c.is_ascii_digit())
        && !unsigned.contains('.')
        && !unsigned.starts_with("0o");
    if let Some(number) = integer(text).filter(|_| is_whole) {
        return Value::from(number);
    }
    // YAML 1.1 needs a sign in the exponent.
    let is_text = text.split_once(['e', 'E']).is_some_and(|(_, power)| !power.starts_with(['-', '+']));
    float(text).filter(|_| !is_text).map_or_else(|| Value::String(text.to_owned()), Value::Number)
}

/// Converts a plain scalar to a JSON number or boolean only if its text stays the same. Otherwise
/// returns a string.
pub(crate) fn exact_json(text: &str) -> Value {
    let plain = plain_number(text);
    let text = plain.as_deref().unwrap_or(text);
    let value = match text {
        "true" => Value::Bool(true),
        "false" => Value::Bool(false),
        _ => text
            .parse::<i64>()
            .map(Value::from)
            .ok()
            .or_else(|| float(text).map(Value::Number))
            .unwrap_or_default(),
    };
    let written = value.to_string();
    if written == text { value } else { Value::String(text.to_owned()) }
}

fn float(text: &str) -> Option<Number> {
    let first = text.trim_start_matches(['-', '+']).bytes().next()?;
    let numeric = (first.is_ascii_digit() || first == b'.') && text.contains('.');
    numeric.then(|| text.parse::<f64>().ok()).flatten().and_then(Number::from_f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn booleans_are_read_in_every_spelling_patroni_accepts() {
        for text in ["on", "TRUE", "yes", "1"] {
            assert_eq!(boolean(text), Some(true), "{text}");
        }
        for text in ["off", "False", "no", "0"] {
            assert_eq!(boolean(text), Some(false), "{text}");
        }
        assert_eq!(boolean("maybe"), None);
    }

    #[test]
    fn durations_take_postgres_units_and_default_to_seconds() {
        assert_eq!(seconds("30"), Some(Duration::from_secs(30)));
        assert_eq!(seconds("500ms"), Some(Duration::from_millis(500)));
        assert_eq!(seconds("2 min"), Some(Duration::from_secs(120)));
        assert_eq!(seconds("1d"), Some(Duration::from_secs(86_400)));
        assert_eq!(seconds("-1"), None);
        assert_eq!(seconds("fast"), None);
        assert_eq!(seconds("1e400"), None);
        assert_eq!(seconds("99999999999"), None);
    }

    #[test]
    fn sizes_are_powers_of_1024() {
        assert_eq!(bytes("1MB"), Some(1_048_576));
        assert_eq!(bytes("25000000"), Some(25_000_000));
        assert_eq!(mebibytes("128MB"), Some(128));
        assert_eq!(mebibytes("2GB"), Some(2048));
        assert_eq!(mebibytes("256"), Some(256));
        assert_eq!(bytes("1 parsec"), None);
    }

    #[test]
    fn whole_numbers_refuse_fractions_and_words() {
        assert_eq!(integer("1_000"), Some(1000));
        assert_eq!(integer("-1"), Some(-1));
        assert_eq!(integer("30.0"), Some(30));
        assert_eq!(integer("1.5"), None);
        assert_eq!(integer("99999999999999999999"), None);
        assert_eq!(permissions("0640"), Some(0o640));
        assert_eq!(permissions("999"), None);
    }

    #[test]
    fn plain_scalars_become_json_as_in_yaml_1_1() {
        assert_eq!(yaml_json("on"), Value::Bool(true));
        assert_eq!(yaml_json("0755"), Value::from(493));
        assert_eq!(yaml_json("1.10").to_string(), "1.1");
        assert_eq!(yaml_json("-0640"), Value::from(-416));
        assert_eq!(yaml_json("1.5e+3").to_string(), "1500.0");
        for text in ["16MB", "y", "n", "12e3", "1.5e3", "_1", "0o17", "08"] {
            assert_eq!(yaml_json(text), Value::from(text));
        }
    }

    #[test]
    fn parameters_become_json_only_where_no_text_is_lost() {
        assert_eq!(exact_json("200"), Value::from(200));
        assert_eq!(exact_json("0.9").to_string(), "0.9");
        assert_eq!(exact_json("on"), Value::from("on"));
        assert_eq!(exact_json("0755"), Value::from("0755"));
        assert_eq!(exact_json("6_000"), Value::from(6000));
        assert_eq!(exact_json("-1_000.5").to_string(), "-1000.5");
        assert_eq!(exact_json("a_1"), Value::from("a_1"));
        assert_eq!(exact_json("1.10"), Value::from("1.10"));
    }
}
