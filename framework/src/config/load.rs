//! Loading and reloading of a [`Config`] from its sources.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use serde_json::Value;

use super::{
    error::{ConfigError, Problem},
    provenance::{DEFAULT, Document, PROGRAM, Provenance, Sources},
    resolve::{DATA_DIR, NUMBER, Resolved},
    sections::Config,
    value::unquote,
    variables::{CONFIG, is_ours},
};

/// A builder that loads a [`Config`]. Add the sources, then call [`load`](Loader::load). Only the
/// files and variables that were added set keys, but a `${NAME}` in a value can refer to any
/// variable of the process.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Loader {
    sources: Sources,
}

impl Loader {
    /// Creates a loader with only the defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a TOML file. If the file cannot be read, [`load`](Self::load) reports the error.
    pub fn file(mut self, path: impl Into<PathBuf>) -> Self {
        self.sources.documents.push(Document::file(&path.into()));
        self
    }

    /// Adds TOML text. `origin` names its source in messages.
    pub fn text(mut self, origin: impl Into<String>, text: impl Into<String>) -> Self {
        self.sources.documents.push(Document::text(origin.into(), text.into()));
        self
    }

    /// Adds the process's environment variables whose names start with `DURACTOR_`. If
    /// `DURACTOR_CONFIG` is set and no other file was added, also adds the file that it names. An
    /// empty variable counts as not set.
    pub fn environment(self) -> Self {
        let ours = std::env::vars_os().filter_map(|(name, value)| {
            let name = name.into_string().ok()?;
            is_ours(&name).then(|| (name, value.to_string_lossy().into_owned()))
        });
        let loader = self.variables(ours);
        match loader.sources.variables.get(CONFIG).map(|path| unquote(path).to_owned()) {
            Some(path) if !path.is_empty() && loader.sources.documents.is_empty() => {
                loader.file(path)
            }
            _ => loader,
        }
    }

    /// Adds the given variables as if they came from the environment.
    pub fn variables<N: Into<String>, V: Into<String>>(
        mut self,
        variables: impl IntoIterator<Item = (N, V)>,
    ) -> Self {
        self.sources.variables.extend(variables.into_iter().map(|(n, v)| (n.into(), v.into())));
        self
    }

    /// Sets a key, such as `"node.number"`. Like a flag, this overrides files and variables.
    pub fn set(mut self, key: &str, value: impl Into<String>) -> Self {
        self.sources.flags.push((key.to_owned(), value.into()));
        self
    }

    /// Merges the sources and returns the validated configuration. Logs its
    /// [warnings](Config::warnings).
    ///
    /// # Errors
    ///
    /// Returns a [`ConfigError`] that lists all problems.
    pub fn load(self) -> Result<Config, ConfigError> {
        build(self.sources, BTreeMap::new(), &[])
    }
}

/// Loads the sources, and replaces the values of the keys in `changed`. Logs the warnings that are
/// not in `logged`.
fn build(
    sources: Sources,
    changed: BTreeMap<&'static str, Value>,
    logged: &[Problem],
) -> Result<Config, ConfigError> {
    let Resolved { values, mut origins, problems, warnings, data_dir_in_home } =
        Resolved::of(&sources);
    for warning in warnings.iter().filter(|warning| !logged.contains(warning)) {
        tracing::warn!("{warning}");
    }
    if !problems.is_empty() {
        return Err(ConfigError { problems });
    }
    origins.extend(changed.keys().map(|key| ((*key).to_owned(), PROGRAM.to_owned())));
    let mut config = Config::from_values(values.iter().chain(&changed))?;
    config.origins = origins;
    config.provenance = Some(Arc::new(Provenance { sources, values, warnings, data_dir_in_home }));
    config.check()?;
    Ok(config)
}

impl Config {
    /// Returns the probable mistakes that did not prevent loading, such as a misspelled
    /// `DURACTOR_*` variable. [`Loader::load`] has already logged them.
    #[must_use]
    pub fn warnings(&self) -> &[Problem] {
        self.provenance.as_ref().map_or(&[], |provenance| &provenance.warnings)
    }

    /// Loads the same sources again, and returns the new configuration. Files are read again, which
    /// blocks. Fields that the program changed after loading keep their values.
    ///
    /// A configuration that was deserialized has no sources, and is returned unchanged.
    ///
    /// # Errors
    ///
    /// Returns a [`ConfigError`] that lists all problems.
    pub fn reload(&self) -> Result<Self, ConfigError> {
        let Some(provenance) = &self.provenance else { return Ok(self.clone()) };
        let mut sources = provenance.sources.clone();
        sources.reread();
        let mut changed = self.values()?;
        changed.retain(|key, value| self.origin_of(key, value) == PROGRAM);
        let mut config = build(sources, changed, &provenance.warnings)?;
        config.encryption.loaded = self.encryption.loaded();
        config.journal.backend = self.journal.backend.clone();
        config.witness.store = self.witness.store.clone();
        Ok(config)
    }

    /// Returns whether this configures a node of a cluster, and not a standalone node: a file was
    /// given, or `node.number`, `journal.url`, `witness.url` or any `cluster`, `net`, `tls` or
    /// `discovery` key was set.
    #[must_use]
    pub fn is_clustered(&self) -> bool {
        let is_for_clusters = |key: &str| {
            key == NUMBER
                || matches!(key.split('.').next(), Some("cluster" | "net" | "tls" | "discovery"))
        };
        let values = self.values().unwrap_or_default();
        self.provenance.as_ref().is_some_and(|it| !it.sources.documents.is_empty())
            || !self.journal.url.is_empty()
            || !self.witness.url.is_empty()
            || values.iter().any(|(k, v)| is_for_clusters(k) && self.origin_of(k, v) != DEFAULT)
    }

    /// Returns whether a start from another working directory may have put the node's data
    /// somewhere other than `node.data_dir`.
    pub(crate) fn data_may_be_elsewhere(&self) -> bool {
        let is_in_home = |it: &Arc<Provenance>| {
            let loaded = it.values.get(DATA_DIR).and_then(Value::as_str);
            it.data_dir_in_home && loaded == self.node.data_dir.to_str()
        };
        self.node.data_dir.is_relative() || self.provenance.as_ref().is_some_and(is_in_home)
    }
}

impl Default for Config {
    fn default() -> Self {
        // A test verifies that the defaults are valid.
        Loader::new().load().expect("the default configuration is valid")
    }
}
