//! Problems of a configuration: the place, what is wrong, and what to write instead. They never
//! contain secrets.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

/// The severity of a problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    /// The node can run, but the operator should know.
    Warning,
    /// The node cannot run.
    Error,
}

/// The place of a value.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValueOrigin {
    /// A file, with line and column counted from 1.
    File {
        /// The path of the file as given.
        file: Arc<PathBuf>,
        /// The line, from 1.
        line: u64,
        /// The column in characters, from 1.
        column: u64,
    },
    /// A whole file.
    Whole(Arc<PathBuf>),
    /// An environment variable.
    Variable(Arc<str>),
    /// An environment variable with a whole document, with line and column counted from 1.
    InVariable {
        /// The variable.
        name: Arc<str>,
        /// The line, from 1.
        line: u64,
        /// The column in characters, from 1.
        column: u64,
    },
    /// The cluster's dynamic configuration in the store.
    Document,
    /// No place: the value is missing.
    Missing,
}

impl fmt::Display for ValueOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File { file, line, column } => write!(f, "{}:{line}:{column}", file.display()),
            Self::Whole(file) => write!(f, "{}", file.display()),
            Self::Variable(name) => write!(f, "environment variable {name}"),
            Self::InVariable { name, line, column } => {
                write!(f, "environment variable {name}:{line}:{column}")
            }
            Self::Document => f.write_str("dynamic configuration"),
            Self::Missing => f.write_str("configuration"),
        }
    }
}

/// A problem that the operator should know or correct.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The severity.
    pub severity: Severity,
    /// The place of the value.
    pub place: ValueOrigin,
    /// The path of the key, for example `postgresql.listen`. Empty for a whole file.
    pub path: String,
    /// What is wrong, as the end of a sentence that starts with the path.
    pub found: String,
    /// What to do. Empty if nothing is needed.
    pub advice: String,
}

impl Problem {
    /// Creates an error for the key `path`.
    #[must_use]
    pub fn error(
        place: &ValueOrigin,
        path: &str,
        found: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self {
            severity: Severity::Error,
            place: place.clone(),
            path: path.to_owned(),
            found: found.into(),
            advice: advice.into(),
        }
    }

    /// Creates a warning for the key `path`.
    #[must_use]
    pub fn warning(
        place: &ValueOrigin,
        path: &str,
        found: impl Into<String>,
        advice: impl Into<String>,
    ) -> Self {
        Self { severity: Severity::Warning, ..Self::error(place, path, found, advice) }
    }

    /// The same problem as a warning.
    #[must_use]
    pub fn as_warning(self) -> Self {
        Self { severity: Severity::Warning, ..self }
    }
}

/// `{:#}` omits the severity, because log lines already have one.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let severity = match self.severity {
            Severity::Error => "error",
            Severity::Warning => "warning",
        };
        write!(f, "{}: ", self.place)?;
        if !f.alternate() {
            write!(f, "{severity}: ")?;
        }
        if !self.path.is_empty() {
            write!(f, "{} ", self.path)?;
        }
        f.write_str(&self.found)?;
        if !self.advice.is_empty() {
            write!(f, "; {}", self.advice)?;
        }
        Ok(())
    }
}

/// All errors and warnings of a configuration.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Problems(pub Vec<Problem>);

impl Problems {
    /// Returns true if there is an error.
    #[must_use]
    pub fn any_error(&self) -> bool {
        self.0.iter().any(|problem| problem.severity == Severity::Error)
    }
}

impl From<Problem> for Problems {
    fn from(problem: Problem) -> Self {
        Self(vec![problem])
    }
}

impl fmt::Display for Problems {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, problem) in self.0.iter().enumerate() {
            if index > 0 {
                f.write_str("\n")?;
            }
            write!(f, "{problem}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Problems {}
