//! One type for every lasting fault. Code looks at its kind, and its text is only for people.

mod kind;
pub(crate) mod member_problems;

use std::fmt;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::kind::{Help, Kind, Nature};

/// What tells one problem from another.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Topic {
    /// Its kind.
    pub kind: Kind,
    /// What it is about, if a member can have several of this kind.
    pub subject: String,
}

impl From<Kind> for Topic {
    fn from(kind: Kind) -> Self {
        kind.of("")
    }
}

impl Kind {
    /// Names the problem of this kind that is about `subject`.
    #[must_use]
    pub fn of(self, subject: impl fmt::Display) -> Topic {
        Topic { kind: self, subject: subject.to_string() }
    }
}

impl Topic {
    /// Adds a cause and a remedy.
    #[must_use]
    pub fn because(self, cause: impl fmt::Display, remedy: &str) -> Problem {
        Problem {
            kind: self.kind,
            subject: self.subject,
            cause: cause.to_string(),
            remedy: remedy.to_owned(),
        }
    }

    /// Names the work that fails. It completes "has tried to".
    #[must_use]
    pub fn work(&self) -> String {
        match self.kind.nature().work() {
            work if work.contains("{}") || self.subject.is_empty() => work.replace("{}", &self.subject),
            work => format!("{work} in {}", self.subject),
        }
    }
}

/// A lasting fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Problem {
    /// A name that stays when the texts change.
    #[schemars(with = "String")]
    pub kind: Kind,
    /// What it is about, such as a member or a slot; may be empty.
    pub subject: String,
    /// What is wrong.
    pub cause: String,
    /// What the operator can do; may be empty.
    pub remedy: String,
}

impl Problem {
    /// Returns what tells it from other problems.
    #[must_use]
    pub fn topic(&self) -> Topic {
        self.kind.of(&self.subject)
    }
}

/// A problem as every view shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Finding {
    /// A name that stays when the texts change.
    #[schemars(with = "String")]
    pub kind: Kind,
    /// What it is about, such as a member or a slot; may be empty.
    pub subject: String,
    /// What is wrong, in a few words.
    pub fact: String,
    /// The fact, with its cause and remedy.
    pub text: String,
    /// The heading in the page Troubleshooting that helps; null if there is none.
    pub help: Option<String>,
}

impl From<Problem> for Finding {
    fn from(Problem { kind, subject, cause, remedy }: Problem) -> Self {
        let text = if remedy.is_empty() { cause.clone() } else { format!("{cause}: {remedy}") };
        let (text, help) = (format!("{}.", text.trim_end_matches('.')), kind.nature().help());
        Self { kind, subject, fact: cause, text, help: help.map(|help| help.heading().to_owned()) }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        self.help.iter().try_for_each(|heading| {
            let end = if heading.ends_with('?') { "" } else { "." };
            write!(f, " See Troubleshooting: {heading}{end}")
        })
    }
}
