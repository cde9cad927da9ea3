//! Finding the file or directory that a path in the configuration refers to.
//!
//! A relative path is relative to the working directory. If nothing is there, it is also looked up
//! next to the configuration file. A name that literally contains `~` or `$` is used if it is
//! there, because the first release expanded nothing.

use std::{
    fs,
    path::{Path, PathBuf},
};

use super::{value::unquote, variables::Expander};

/// The meanings of one path.
pub(super) struct Candidates<'a> {
    /// The path as it was written.
    literal: &'a Path,
    expanded: Result<PathBuf, String>,
    /// The directory of the configuration file that contains the path.
    directory: Option<&'a Path>,
}

/// The meaning that was chosen.
pub(super) struct Found {
    pub(super) path: PathBuf,
    /// Whether the search found something there.
    pub(super) is_present: bool,
    pub(super) warning: Option<String>,
}

impl<'a> Candidates<'a> {
    pub(super) fn new(text: &'a str, directory: Option<&'a Path>, expander: Expander<'_>) -> Self {
        Self { literal: Path::new(text), expanded: expand(unquote(text), expander), directory }
    }

    /// Returns the first meaning for which `is_there` is true, or else the expanded path.
    pub(super) fn find(self, is_there: impl Fn(&Path) -> bool) -> Result<Found, String> {
        let expanded = self.expanded.as_deref().ok();
        if self.literal.as_os_str().is_empty()
            || (self.literal.is_absolute() && expanded == Some(self.literal))
        {
            return Ok(Found { path: self.literal.into(), is_present: false, warning: None });
        }
        let places = |path: &Path| [Some(path.to_owned()), self.directory.map(|it| it.join(path))];
        let literal: Vec<_> = places(self.literal).into_iter().flatten().collect();
        let others = expanded.into_iter().flat_map(places).flatten();
        let mut present = literal.iter().cloned().chain(others).filter(|path| is_there(path));
        let Some(path) = present.next() else {
            return Ok(Found { path: self.expanded.clone()?, is_present: false, warning: None });
        };
        let real = |path: &Path| fs::canonicalize(path).ok();
        let warning = match present.find(|other| real(other) != real(&path)) {
            Some(other) => Some(format!(
                "using {}, but this can also mean {}; write an absolute path",
                absolute(&path),
                absolute(&other)
            )),
            None if literal.contains(&path) && expanded != Some(self.literal) => Some(format!(
                "using {} without expanding it, because it exists under that name; rename it",
                absolute(&path)
            )),
            None => None,
        };
        Ok(Found { path, is_present: true, warning })
    }
}

/// Returns the absolute form of a path, for messages.
pub(super) fn absolute(path: &Path) -> String {
    std::path::absolute(path).as_deref().unwrap_or(path).display().to_string()
}

/// Returns whether a path, as it was written, starts with the home directory.
pub(super) fn is_in_home(text: &str) -> bool {
    matches!(unquote(text).split('/').next(), Some("~" | "$HOME" | "${HOME}"))
}

fn expand(text: &str, expander: Expander<'_>) -> Result<PathBuf, String> {
    let expanded = match text.strip_prefix('~') {
        Some(rest) if rest.is_empty() || rest.starts_with('/') => {
            expander.expand(&format!("${{HOME}}{rest}"))?
        }
        Some(_) => return Err("~USER is not expanded; write an absolute path".into()),
        None => expander.expand(text)?,
    };
    match expanded.chars().any(char::is_control) {
        true => Err("it contains a line break or another control character".into()),
        false => Ok(expanded.into()),
    }
}

/// Returns whether a directory holds data that can belong to the given node. Several nodes may
/// share a configuration file, so another node's data does not count.
pub(super) fn holds_data(dir: &Path, cluster: &str, node: u64) -> bool {
    let Ok(identity) = fs::read(dir.join("identity")) else {
        // A standalone node has no identity, and an unreadable one must be reported at startup.
        return dir.join("identity").exists()
            || fs::read_dir(dir.join("log")).is_ok_and(|mut files| files.next().is_some());
    };
    let line = identity.split(|byte| *byte == b'\n').next().unwrap_or_default();
    match serde_json::from_slice::<serde_json::Value>(line) {
        Ok(owner) => owner["cluster"] == cluster && owner["node"] == node,
        Err(_) => true,
    }
}
