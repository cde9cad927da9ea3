//! Safety settings in the process's environment that a node has not been given.
//!
//! A node takes its settings only from its builder and its configuration. If it ignored one of
//! these, it would store plaintext, store its data in the wrong place, or act as a second primary.

use std::path::Path;

use super::{
    error::{ConfigError, Problem},
    provenance::{DEFAULT, Document, Sources},
    sections::Config,
    value::unquote,
    variables::{CONFIG, is_ours, unknown},
};

const ENCRYPTION: [&str; 3] =
    ["encryption.key_file", "encryption.key_env", "encryption.key_command"];
const REMEDY: &str = "the environment sets this, but the node would ignore it. Load the \
    configuration with `Loader::environment`, and pass it to `NodeBuilder::storage` or \
    `Node::clustered`; or unset the variable";

/// The settings that a node has from its builder.
#[derive(Clone, Copy)]
pub(crate) struct Applied {
    pub(crate) encryption: bool,
    pub(crate) site: bool,
}

/// Checks that a node does not ignore a safety setting in the environment. A value that its
/// configuration sets explicitly takes precedence, even an empty one.
pub(crate) fn check_environment(
    config: Option<&Config>,
    applied: Applied,
) -> Result<(), ConfigError> {
    let sources = environment(config);
    if sources.variables.is_empty() {
        return Ok(());
    }
    let settings = config.map(Config::settings).unwrap_or_default();
    let is_explicit = |key: &&str| settings.iter().any(|it| it.key == *key && it.origin != DEFAULT);
    let has_keys = applied.encryption
        || config.is_some_and(|config| config.encryption.is_enabled())
        || ENCRYPTION.iter().any(is_explicit);
    let mut keys = vec!["journal.url"];
    keys.extend((!applied.site).then_some("site.name"));
    keys.extend(ENCRYPTION.into_iter().filter(|_| !has_keys));
    keys.retain(|key| !is_explicit(key));
    let given = sources.merge(&mut Vec::new());
    let ignored = |key: &str| {
        let given = given.get(key).filter(|given| !given.raw.text().is_empty())?;
        Some(Problem::new(key, &given.origin, REMEDY))
    };
    let mut problems: Vec<_> = keys.into_iter().filter_map(ignored).collect();
    if !has_keys && problems.is_empty() {
        problems = unknown(&sources.variables);
        problems.retain(|problem| problem.key.to_uppercase().starts_with("DURACTOR_ENCRYPT"));
    }
    if problems.is_empty() { Ok(()) } else { Err(ConfigError { problems }) }
}

/// Returns a configuration with only the environment's `backup.url`, if that is set. The node is
/// not refused for it, because the application may attach an archiver itself.
pub(crate) fn backup_settings() -> Option<Config> {
    let sources = Some(environment(None)).filter(|it| !it.variables.is_empty())?;
    let url = sources.merge(&mut Vec::new()).get("backup.url")?.raw.text();
    let mut config = Config::default();
    config.backup.url = url;
    Some(config).filter(|config| !config.backup.url.is_empty())
}

/// Returns the process's variables, and the file that they name unless `config` has another.
fn environment(config: Option<&Config>) -> Sources {
    let ours = std::env::vars_os().filter_map(|(name, value)| {
        Some((name.into_string().ok().filter(|it| is_ours(it))?, value.to_string_lossy().into()))
    });
    let mut sources = Sources { variables: ours.collect(), ..Sources::default() };
    let provenance = config.and_then(|config| config.provenance.as_ref());
    let has_file = provenance.is_some_and(|it| !it.sources.documents.is_empty());
    let path = sources.variables.get(CONFIG).map(|path| Path::new(unquote(path)));
    let document = path.filter(|path| !has_file && path.is_file()).map(Document::file);
    sources.documents.extend(document);
    sources
}
