//! Checking a client's settings.

/// The reason why a client cannot be created. It contains no secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the setting {name} is invalid: {reason}")]
#[non_exhaustive]
pub struct SettingError {
    /// The configuration key, or the client's own name for the setting.
    pub name: String,
    /// What is wrong.
    pub reason: String,
}

#[cfg(any(feature = "kafka", feature = "nats"))]
impl SettingError {
    pub(crate) fn new(name: &str, reason: impl ToString) -> Self {
        Self { name: name.to_owned(), reason: reason.to_string() }
    }

    /// Reads the file that a setting names, without a byte order mark. An empty path names none.
    pub(crate) fn read(name: &str, path: &std::path::Path) -> Result<Option<String>, Self> {
        if path.as_os_str().is_empty() {
            return Ok(None);
        }
        let text = std::fs::read_to_string(path);
        let text = text.map_err(|it| Self::new(name, format!("cannot read {path:?}: {it}")))?;
        Ok(Some(text.trim_start_matches('\u{feff}').to_owned()))
    }
}
