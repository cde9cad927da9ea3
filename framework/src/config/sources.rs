//! The sources of a configuration: files, environment variables and flags.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};

use super::{
    error::Problem,
    file,
    keys::{KEYS, Key},
    value::{Raw, unquote},
    variables,
};

/// The origin of a value that no source sets.
pub(super) const DEFAULT: &str = "default";
/// The origin of a value that the program assigned to a field.
pub(super) const PROGRAM: &str = "set by the program";

/// A TOML document.
#[derive(Clone)]
pub(super) struct Document {
    origin: String,
    /// The absolute path, if the text came from a regular file. A pipe can be read only once.
    path: Option<PathBuf>,
    text: Result<String, String>,
}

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

/// Everything from which a configuration is loaded.
#[derive(Clone, Default)]
pub(super) struct Sources {
    pub(super) documents: Vec<Document>,
    pub(super) variables: BTreeMap<String, String>,
    /// Keys and their values.
    pub(super) flags: Vec<(String, String)>,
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

/// Shows no values, because they may be secret.
impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sources")
            .field("files", &Vec::from_iter(self.documents.iter().map(|it| &it.origin)))
            .field("variables", &self.variables.keys())
            .field("flags", &Vec::from_iter(self.flags.iter().map(|(key, _)| key)))
            .finish()
    }
}

/// How a configuration was loaded. It does not count when configurations are compared.
#[derive(Clone)]
pub(super) struct Provenance {
    pub(super) sources: Sources,
    /// The values that the sources gave, by key. A field that differs was changed by the program.
    pub(super) values: BTreeMap<&'static str, serde_json::Value>,
    pub(super) warnings: Vec<Problem>,
    /// Whether `node.data_dir` starts with the home directory. The first release took that
    /// literally, as a relative path.
    pub(super) data_dir_in_home: bool,
}

impl PartialEq for Provenance {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Provenance {}
