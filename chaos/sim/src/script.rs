//! Scenario files: a script above `----` and the expected transcript below. Each line has one verb.
//! `#` begins a comment.

use std::time::Duration;

use super::World;

/// Runs a script.
///
/// # Errors
/// The line that cannot be parsed.
pub fn run(script: &str, world: &mut World) -> Result<(), String> {
    for (number, line) in script.lines().enumerate() {
        let line = line.split('#').next().unwrap_or_default().trim();
        if line.is_empty() {
            continue;
        }
        let words: Vec<&str> = line.split_whitespace().collect();
        if !matches!(words.first(), Some(&("cluster" | "expect"))) {
            world.say(">", line);
        }
        world.verb(&words).map_err(|why| format!("line {}: {line:?}: {why}", number + 1))?;
    }
    Ok(())
}

/// Returns the script and the expected transcript of a scenario file.
pub fn split(text: &str) -> (&str, &str) {
    text.split_once("----\n").unwrap_or((text, ""))
}

/// Parses a duration such as `30s` or `500ms`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let wrong = || format!("{text:?} is not a duration such as 30s or 500ms");
    let number = |digits: &str| digits.parse::<u64>().map_err(|_| wrong());
    if let Some(digits) = text.strip_suffix("ms") {
        return number(digits).map(Duration::from_millis);
    }
    number(text.strip_suffix('s').ok_or_else(wrong)?).map(Duration::from_secs)
}

/// Parses a hexadecimal WAL position.
pub fn position(text: &str) -> Result<u64, String> {
    u64::from_str_radix(text, 16).map_err(|_| format!("{text:?} is not a hexadecimal position"))
}
