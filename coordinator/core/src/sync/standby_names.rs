//! Writes and parses `synchronous_standby_names`, with quotes where Postgres needs them.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use matriarch_config::{ClusterConfig, NodeName, SynchronousMode};
use matriarch_dcs::ClusterView;

use crate::sync::resolver::RequiredAcks;

/// Placeholder for a standby that cannot exist, because members may not use this name. Commits wait
/// for it if no standby may acknowledge them.
pub const PLACEHOLDER: &str = "__patroni_strict_sync_replica_placeholder__";

/// Returns the name as the setting needs it: in double quotes unless it is a plain identifier
/// (F134).
fn quoted(name: &str) -> String {
    let plain = name.chars().next().is_some_and(|first| first.is_ascii_alphabetic() || first == '_')
        && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        && !["any", "first"].iter().any(|word| name.eq_ignore_ascii_case(word));
    if plain { name.to_string() } else { format!("\"{}\"", name.replace('"', "\"\"")) }
}

/// Value of the setting with which a server starts, as a standby or as a primary. No commit returns until the
/// leader has set a list, so the sync record stays true across a promotion or a restart. `None` keeps the
/// operator's own value.
#[must_use]
pub fn at_start(settings: &ClusterConfig) -> Option<String> {
    match (settings.synchronous.mode, &settings.standby_cluster) {
        (SynchronousMode::Off, _) | (_, Some(_)) => None,
        (mode, None) => Some(text(&RequiredAcks::Forever, mode == SynchronousMode::Quorum)),
    }
}

/// Returns true if a primary must keep its list `names`, although the synchronous mode is off now. It may confirm
/// commits alone only while it holds the leader key and after it has deleted the sync record. Otherwise the next
/// leader lacks them, or the record says that a standby has them if the mode is switched on again.
#[must_use]
pub fn must_stay(settings: &ClusterConfig, view: Option<&ClusterView>, me: &NodeName, names: &str) -> bool {
    let is_bound = view.is_some_and(|view| {
        view.sync.is_some() || view.leader.as_ref().is_none_or(|leader| leader.name != *me)
    });
    is_bound && !names.is_empty() && !settings.pause && at_start(settings).is_none()
}

/// Returns the value of the setting (as in Patroni); quorum mode uses `ANY`. So does a list from quorum
/// mode that does not wait for all its standbys, because `read` accepts it only in this form.
#[must_use]
pub fn text(wait: &RequiredAcks<String>, any: bool) -> String {
    let listed =
        |names: &BTreeSet<String>| names.iter().map(|name| quoted(name)).collect::<Vec<_>>().join(",");
    match wait {
        RequiredAcks::NoStandby | RequiredAcks::Foreign => String::new(),
        RequiredAcks::Forever if any => format!("ANY 1 ({PLACEHOLDER})"),
        RequiredAcks::Forever => PLACEHOLDER.to_string(),
        RequiredAcks::For { names, count } if any || *count < names.len() => {
            format!("ANY {count} ({})", listed(names))
        }
        RequiredAcks::For { names, count: 1 } if names.len() == 1 => listed(names),
        RequiredAcks::For { names, count } => format!("{count} ({})", listed(names)),
    }
}

/// Parses the setting. Returns [`RequiredAcks::Foreign`] for a value with `*`, and for a priority list in
/// which some standbys need not acknowledge.
#[must_use]
pub fn read(text: &str) -> RequiredAcks<String> {
    let text = text.trim();
    if text.is_empty() {
        return RequiredAcks::NoStandby;
    }
    parse(text).unwrap_or(RequiredAcks::Foreign)
}

fn parse(text: &str) -> Option<RequiredAcks<String>> {
    let mut words = tokens(text)?.into_iter().peekable();
    let mut any = false;
    let mut count = None;
    if let Some(NamesToken::Bare(first)) = words.peek() {
        let (is_any, is_first) = (first.eq_ignore_ascii_case("any"), first.eq_ignore_ascii_case("first"));
        if is_any || is_first {
            any = is_any;
            words.next();
        }
    }
    if let Some(NamesToken::Bare(number)) = words.peek()
        && let Ok(number) = number.parse::<usize>()
    {
        count = Some(number);
        words.next();
        (words.next()? == NamesToken::Open).then_some(())?;
    }
    let mut names = BTreeSet::new();
    loop {
        match words.next()? {
            NamesToken::Bare(name) if name == "*" => return None,
            // A list that has the same name twice is foreign.
            NamesToken::Bare(name) | NamesToken::Quoted(name) => names.insert(name).then_some(())?,
            _ => return None,
        }
        match words.next() {
            Some(NamesToken::Comma) => {}
            Some(NamesToken::Close) if count.is_some() => break,
            None if count.is_none() => break,
            _ => return None,
        }
    }
    words.next().is_none().then_some(())?;
    let count = count.unwrap_or(1);
    if names.iter().any(|name| name == PLACEHOLDER) {
        return (names.len() == 1).then_some(RequiredAcks::Forever);
    }
    // In a priority list, only the first connected standbys acknowledge, and their order is not
    // known here.
    ((any && count <= names.len()) || count == names.len()).then_some(RequiredAcks::For { names, count })
}

#[derive(Debug, PartialEq, Eq)]
enum NamesToken {
    Bare(String),
    Quoted(String),
    Comma,
    Open,
    Close,
}

fn tokens(text: &str) -> Option<Vec<NamesToken>> {
    let mut words = Vec::new();
    let mut rest = text.chars().peekable();
    while let Some(c) = rest.next() {
        match c {
            c if c.is_ascii_whitespace() => {}
            ',' => words.push(NamesToken::Comma),
            '(' => words.push(NamesToken::Open),
            ')' => words.push(NamesToken::Close),
            '"' => {
                let mut name = String::new();
                loop {
                    match rest.next()? {
                        '"' if rest.next_if_eq(&'"').is_some() => name.push('"'),
                        '"' => break,
                        other => name.push(other),
                    }
                }
                words.push(NamesToken::Quoted(name));
            }
            first => {
                let mut name = String::from(first);
                while let Some(next) = rest.next_if(|c| !c.is_ascii_whitespace() && !",()\"".contains(*c)) {
                    name.push(next);
                }
                words.push(NamesToken::Bare(name));
            }
        }
    }
    Some(words)
}

#[cfg(test)]
mod tests {
    use super::*;
    fn of(names: &[&str], count: usize) -> RequiredAcks<String> {
        RequiredAcks::of(names.iter().map(ToString::to_string).collect(), count)
    }

    #[test]
    fn names_are_written_as_patroni_writes_them() {
        assert_eq!(text(&of(&["n1"], 1), false), "n1");
        assert_eq!(text(&of(&["n1", "n2"], 2), false), "2 (n1,n2)");
        assert_eq!(text(&of(&["n1", "n2"], 1), true), "ANY 1 (n1,n2)");
        assert_eq!(text(&of(&["n1"], 1), true), "ANY 1 (n1)");
        assert_eq!(text(&of(&["node-1", "First"], 2), false), "2 (\"First\",\"node-1\")");
        assert_eq!(text(&of(&["1a", "a\"b"], 2), false), "2 (\"1a\",\"a\"\"b\")");
        assert_eq!(text(&RequiredAcks::NoStandby, true), "");
        assert_eq!(text(&RequiredAcks::Forever, true), "ANY 1 (__patroni_strict_sync_replica_placeholder__)");
    }

    #[test]
    fn what_was_written_is_read_back() {
        let lists = [
            of(&["n1"], 1),
            of(&["a b", "x\"y", "any", "*"], 4),
            of(&["n-1", "n2"], 2),
            RequiredAcks::Forever,
        ];
        for wait in lists {
            assert_eq!(read(&text(&wait, false)), wait);
            assert_eq!(read(&text(&wait, true)), wait);
        }
        assert_eq!(read(&text(&of(&["n1", "n2", "n3"], 2), true)), of(&["n1", "n2", "n3"], 2));
        assert_eq!(read(" "), RequiredAcks::NoStandby);
        assert_eq!(read("FIRST 2 (n1, n2)"), of(&["n1", "n2"], 2));
    }

    #[test]
    fn a_foreign_value_guarantees_nothing() {
        for foreign in ["*", "ANY 1 (*)", "n1, n2", "FIRST 1 (n1, n2)", "2 (n1", "n1,", "ANY 3 (a,b)", "(a)"]
        {
            assert_eq!(read(foreign), RequiredAcks::Foreign, "{foreign}");
        }
    }
}
