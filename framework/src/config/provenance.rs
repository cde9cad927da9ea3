//! What a configuration remembers of its sources, to explain its values and to reload them.

use std::{collections::BTreeMap, fmt, path::PathBuf};

use super::error::Problem;

/// The origin of a value that no source sets.
pub(super) const DEFAULT: &str = "default";
/// The origin of a value that the program assigned to a field.
pub(super) const PROGRAM: &str = "set by the program";

/// A TOML document.
#[derive(Clone)]
pub(super) struct Document {
    pub(super) origin: String,
    /// The absolute path, if the text came from a regular file. A pipe can be read only once.
    pub(super) path: Option<PathBuf>,
    pub(super) text: Result<String, String>,
}

/// Everything from which a configuration is loaded.
#[derive(Clone, Default)]
pub(super) struct Sources {
    pub(super) documents: Vec<Document>,
    pub(super) variables: BTreeMap<String, String>,
    /// Keys and their values.
    pub(super) flags: Vec<(String, String)>,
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
