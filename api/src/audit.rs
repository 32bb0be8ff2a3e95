//! The audit log of changes to data directories. Each line contains the hash of the line before, so
//! that changed or missing lines are detected. Damaged lines are reported and never repaired.

use std::fmt;

use serde::{Deserialize, Serialize};

/// An entry of the audit log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AuditEvent {
    /// The time in UTC, by the node's clock.
    pub at: String,
    /// The name of the node.
    pub node: String,
    /// The action: `retire`, `resumed`, …
    pub act: String,
    /// Who requested it.
    pub who: String,
    /// The object of the action.
    pub what: String,
    /// The reason.
    pub why: String,
    /// What the node knew when it decided.
    pub evidence: String,
    /// The result: `begun`, `done`, `refused: …`, `failed: …`.
    pub outcome: String,
}

impl AuditEvent {
    /// True if both entries are equal except for the time. Repeated refusals are logged only once.
    #[must_use]
    pub fn repeats(&self, other: &Self) -> bool {
        let fields = |act: &Self| {
            [&act.node, &act.act, &act.who, &act.what, &act.why, &act.outcome].map(String::clone)
        };
        fields(self) == fields(other)
    }
}

/// A line without its own hash, which is written in front of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct AuditLine {
    n: u64,
    before: String,
    act: AuditEvent,
}

/// Number and hash of the last line. The store keeps a copy, so that missing lines at the end are
/// detected.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AuditHead {
    /// The number of the line; 0 if there is none.
    pub number: u64,
    /// The hash as hexadecimal digits; empty if there is none.
    pub hash: String,
}

impl AuditHead {
    /// Reads the format `number hash`.
    #[must_use]
    pub fn read(text: &str) -> Option<Self> {
        let (number, hash) = text.split_once(' ')?;
        let is_hash = hash.len() == 64 && hash.bytes().all(|byte| byte.is_ascii_hexdigit());
        Some(Self { number: number.parse().ok().filter(|_| is_hash)?, hash: hash.to_owned() })
    }
}

impl fmt::Display for AuditHead {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.number, self.hash)
    }
}

/// A problem of a line.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum AuditFlaw {
    /// The line has an invalid format, or is incomplete.
    #[error("it cannot be read: it was truncated or overwritten")]
    Unreadable,
    /// The hash does not match the content.
    #[error("it was changed after it was written: its hash does not match")]
    Altered,
    /// The line does not continue the line before.
    #[error("it does not follow the line before it: lines were removed, inserted or reordered")]
    Unchained,
    /// The line has no line end.
    #[error("it is incomplete: it was truncated, or a crash interrupted the write")]
    Torn,
    /// The store knows a later line.
    #[error("lines are missing at the end: the store remembers line {0}")]
    Short(u64),
    /// The store knows another line with this number.
    #[error("it is not the line that the store remembers under its number: the audit log was rewritten")]
    Other,
}

/// A problem and its line number.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("line {line}: {flaw}")]
pub struct AuditBreak {
    /// The line number, starting with 1.
    pub line: usize,
    /// The problem.
    pub flaw: AuditFlaw,
}

/// The result of checking an audit log.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AuditVerdict {
    /// All valid lines in order. Lines with a wrong hash are left out.
    pub acts: Vec<AuditEvent>,
    /// The last valid line.
    pub head: AuditHead,
    /// The problems, by line.
    pub breaks: Vec<AuditBreak>,
}

/// Creates the line after `head`, including its line end.
#[must_use]
pub fn line(head: &AuditHead, act: &AuditEvent) -> (String, AuditHead) {
    let entry = AuditLine { n: head.number + 1, before: head.hash.clone(), act: act.clone() };
    // This cannot fail: all fields have simple types.
    let json = serde_json::to_string(&entry).unwrap_or_default();
    let hash = digest(&json);
    (format!("{hash} {json}\n"), AuditHead { number: entry.n, hash })
}

/// Checks a whole audit log. `remembered` is the last line according to the store, if it is known.
#[must_use]
pub fn verify(text: &str, remembered: Option<&AuditHead>) -> AuditVerdict {
    let mut verdict = AuditVerdict::default();
    let mut found = None;
    for (index, raw) in text.split_inclusive('\n').enumerate() {
        let mut report = |flaw| verdict.breaks.push(AuditBreak { line: index + 1, flaw });
        let Some(content) = raw.strip_suffix('\n') else {
            report(AuditFlaw::Torn);
            break;
        };
        let Some((hash, json)) = content.split_once(' ') else {
            report(AuditFlaw::Unreadable);
            continue;
        };
        let Ok(entry) = serde_json::from_str::<AuditLine>(json) else {
            report(AuditFlaw::Unreadable);
            continue;
        };
        if digest(json) != hash {
            report(AuditFlaw::Altered);
            continue;
        }
        if entry.before != verdict.head.hash || entry.n != verdict.head.number + 1 {
            report(AuditFlaw::Unchained);
        }
        if remembered.is_some_and(|head| head.number == entry.n) {
            found = Some((index + 1, hash.to_owned()));
        }
        verdict.head = AuditHead { number: entry.n, hash: hash.to_owned() };
        verdict.acts.push(entry.act);
    }
    if let Some(remembered) = remembered.filter(|head| head.number > 0) {
        match found {
            Some((_, hash)) if hash == remembered.hash => {}
            Some((line, _)) => verdict.breaks.push(AuditBreak { line, flaw: AuditFlaw::Other }),
            None => {
                let line = text.lines().count() + 1;
                verdict.breaks.push(AuditBreak { line, flaw: AuditFlaw::Short(remembered.number) });
            }
        }
    }
    verdict
}

/// True if the audit log contains the line `head`.
#[must_use]
pub fn contains(text: &str, head: &AuditHead) -> bool {
    let missing = |found: &AuditBreak| matches!(found.flaw, AuditFlaw::Short(_) | AuditFlaw::Other);
    !verify(text, Some(head)).breaks.iter().any(missing)
}

fn digest(text: &str) -> String {
    let digest = ring::digest::digest(&ring::digest::SHA256, text.as_bytes());
    digest.as_ref().iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn act(number: usize) -> AuditEvent {
        AuditEvent {
            at: format!("2026-11-20T10:00:{number:02}Z"),
            node: "n1".into(),
            act: "retire".into(),
            who: "alice".into(),
            what: "/data/pg".into(),
            why: format!("reason {number}"),
            evidence: String::new(),
            outcome: "done".into(),
        }
    }

    fn journal(count: usize) -> (Vec<String>, AuditHead) {
        let mut head = AuditHead::default();
        let lines = (0..count).map(|number| {
            let (text, next) = line(&head, &act(number));
            head = next;
            text
        });
        (lines.collect(), head)
    }

    fn flaws(text: &str, remembered: Option<&AuditHead>) -> Vec<(usize, AuditFlaw)> {
        verify(text, remembered).breaks.into_iter().map(|found| (found.line, found.flaw)).collect()
    }

    #[test]
    fn an_intact_audit_log_passes() {
        let (lines, head) = journal(5);
        let verdict = verify(&lines.concat(), Some(&head));
        assert_eq!((verdict.breaks, verdict.head, verdict.acts.len()), (vec![], head.clone(), 5));
        assert_eq!(AuditHead::read(&head.to_string()), Some(head));
        assert_eq!(verify("", None), AuditVerdict::default());
    }

    /// Each changed bit is detected, in its own line or at the end.
    #[test]
    fn every_flipped_bit_is_found() {
        let (lines, head) = journal(3);
        let whole = lines.concat();
        for at in 0..whole.len() {
            for bit in 0..7 {
                let mut bytes = whole.clone().into_bytes();
                bytes[at] ^= 1 << bit;
                let text = String::from_utf8(bytes).unwrap();
                let line = whole[..at].matches('\n').count() + 1;
                let found = flaws(&text, Some(&head));
                assert!(found.first().is_some_and(|(first, _)| *first == line), "byte {at}: {found:?}");
            }
        }
    }

    #[test]
    fn every_cut_is_found_and_one_between_lines_by_what_the_store_remembers() {
        let (lines, head) = journal(3);
        let whole = lines.concat();
        for end in 0..whole.len() {
            let found = flaws(&whole[..end], Some(&head));
            assert!(!found.is_empty(), "cut at {end}");
            let between = end == 0 || whole[..end].ends_with('\n');
            assert_eq!(flaws(&whole[..end], None).is_empty(), between, "cut at {end}");
        }
        assert_eq!(flaws(&lines[..2].concat(), Some(&head)), [(3, AuditFlaw::Short(3))]);
    }

    #[test]
    fn swapped_removed_inserted_and_rewritten_lines_are_found() {
        let (lines, head) = journal(4);
        let told = |order: &[usize]| {
            let text: String = order.iter().map(|line| lines[*line].as_str()).collect();
            flaws(&text, Some(&head))
        };
        let unchained = |line| (line, AuditFlaw::Unchained);
        assert_eq!(told(&[0, 2, 1, 3]), [unchained(2), unchained(3), unchained(4)]);
        assert_eq!(told(&[0, 2, 3]), [unchained(2)]);
        assert_eq!(told(&[1, 2, 3]), [unchained(1)]);
        assert_eq!(told(&[0, 1, 1, 2, 3]), [unchained(3)]);
        let (forged, _) = line(&AuditHead { number: 1, hash: head.hash.clone() }, &act(9));
        let text = format!("{}{forged}{}", lines[0], lines[1..].concat());
        assert_eq!(flaws(&text, Some(&head)), [unchained(2), unchained(3)]);
        // The lines are valid, but they are not the ones that were written.
        let mut other = AuditHead::default();
        let anew: String = (0..4)
            .map(|number| {
                let (text, next) = line(&other, &act(number + 10));
                other = next;
                text
            })
            .collect();
        assert_eq!(flaws(&anew, None), []);
        assert_eq!(flaws(&anew, Some(&head)), [(4, AuditFlaw::Other)]);
    }

    #[test]
    fn the_chain_goes_on_behind_a_line_that_is_broken() {
        let (mut lines, _) = journal(3);
        lines[1] = "rubbish\n".into();
        assert_eq!(flaws(&lines.concat(), None), [(2, AuditFlaw::Unreadable), (3, AuditFlaw::Unchained)]);
        let (next, _) = line(&verify(&lines.concat(), None).head, &act(7));
        assert_eq!(flaws(&(lines.concat() + &next), None).len(), 2, "no further flaw");
    }

    #[test]
    fn a_refusal_that_is_met_again_is_the_same_at_another_time() {
        let (first, mut later) = (act(1), act(1));
        later.at = "2026-11-20T11:00:00Z".into();
        assert!(later.repeats(&first));
        later.outcome = "refused: it is not the leader".into();
        assert!(!later.repeats(&first));
    }
}
