//! Configuration errors, which report all problems at once, each with its key.

use std::fmt;

/// One problem with a configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// The key, such as `"timing.heartbeat_ms"`, or the file that could not be read.
    pub key: String,
    /// The given value as text. `None` if it is irrelevant or must not be shown.
    pub value: Option<String>,
    /// The source of the value.
    pub origin: String,
    /// A description of the problem, or of the allowed values.
    pub what: String,
}

impl Problem {
    pub(super) fn new(key: &str, origin: &str, what: impl Into<String>) -> Self {
        Self { key: key.to_owned(), value: None, origin: origin.to_owned(), what: what.into() }
    }
}

/// Formats as one line, with control characters escaped.
impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let value = match self.value.as_deref().map(redact) {
            Some(value) if value.is_empty() || value.trim() != value => format!(" = \"{value}\""),
            Some(value) => format!(" = {value}"),
            None => String::new(),
        };
        let line = format!("{}{value} ({}): {}", self.key, self.origin, self.what);
        line.chars().try_for_each(|c| match c.is_control() {
            true => write!(f, "{}", c.escape_default()),
            false => write!(f, "{c}"),
        })
    }
}

/// An invalid configuration. Nothing was started.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid configuration:{}", list(.problems))]
pub struct ConfigError {
    /// All problems found.
    pub problems: Vec<Problem>,
}

/// Formats like `Display`, because `unwrap` and a `main` that returns the error print the `Debug`
/// form.
impl fmt::Debug for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn list(problems: &[Problem]) -> String {
    problems.iter().map(|problem| format!("\n  {problem}")).collect()
}

/// Redacts a value that looks like key material, so that the contents of a key file given in place
/// of its path never reach a log.
pub(super) fn redact(value: &str) -> &str {
    let secret = value.contains("PRIVATE KEY") || value.contains("-----BEGIN");
    if secret { "<not shown: this looks like the contents of a key file>" } else { value }
}
