//! Reading and merging of the sources of a configuration: files, environment variables and flags.

use std::{collections::BTreeMap, path::Path};

use super::{
    error::Problem,
    file,
    keys::{KEYS, Key},
    provenance::{DEFAULT, Document, PROGRAM, Sources},
    value::{Raw, unquote},
    variables,
};

impl Document {
    pub(super) fn file(path: &Path) -> Self {
        let absolute = std::path::absolute(path).ok().filter(|path| path.is_file());
        Self { origin: path.display().to_string(), path: absolute, text: file::read(path) }
    }

    pub(super) fn text(origin: String, text: String) -> Self {
        Self { origin, path: None, text: Ok(text) }
    }

    fn values(&self) -> Result<Vec<(String, Raw)>, Problem> {
        let values = self.text.as_deref().map_err(String::clone).and_then(file::parse);
        values.map_err(|what| Problem::new(&self.origin, "the configuration file", what))
    }

    fn directory(&self) -> Option<&Path> {
        self.path.as_deref()?.parent()
    }
}

/// The value of one key, from the source with the highest precedence.
pub(super) struct Given<'a> {
    pub(super) raw: Raw,
    pub(super) origin: String,
    /// The directory of the file that the value belongs to. Defaults belong to the last file.
    pub(super) directory: Option<&'a Path>,
}

impl Sources {
    /// Reads the files again.
    pub(super) fn reread(&mut self) {
        for document in &mut self.documents {
            if let Some(path) = &document.path {
                document.text = file::read(path);
            }
        }
    }

    /// Returns the value of every key. Adds unreadable files and unknown keys to `problems`.
    pub(super) fn merge(&self, problems: &mut Vec<Problem>) -> BTreeMap<&'static str, Given<'_>> {
        let text = |text: &str, origin, directory| Given {
            raw: Raw::Text(text.to_owned()),
            origin,
            directory,
        };
        let last = self.documents.last().and_then(Document::directory);
        let default = |key: &Key| (key.name, text(key.default, DEFAULT.to_owned(), last));
        let mut merged: BTreeMap<_, _> = KEYS.iter().map(default).collect();
        for document in &self.documents {
            let values = document.values().map_err(|problem| problems.push(problem));
            for (name, raw) in values.unwrap_or_default() {
                let (origin, directory) = (document.origin.clone(), document.directory());
                match Key::find(&name) {
                    Some(key) => drop(merged.insert(key.name, Given { raw, origin, directory })),
                    None => problems.push(Problem::new(&name, &origin, file::unknown_key(&name))),
                }
            }
        }
        for (name, value) in &self.variables {
            if let Some(key) = variables::key_of(name).filter(|key| is_set(key, value)) {
                merged.insert(key.name, text(value, format!("the variable {name}"), None));
            }
        }
        for (name, value) in &self.flags {
            if let Some(key) = Key::find(name) {
                merged.insert(key.name, text(value, format!("the flag --{}", key.flag()), None));
            } else {
                problems.push(Problem::new(name, PROGRAM, file::unknown_key(name)));
            }
        }
        merged
    }
}

/// Returns whether a variable has a value. Templates leave an empty text, or only the commas of a
/// list, if they have nothing to insert.
fn is_set(key: &Key, value: &str) -> bool {
    let value = unquote(value);
    let is_filler = |c: char| c.is_whitespace() || (key.is_list() && ",[]".contains(c));
    !value.chars().all(is_filler)
}
