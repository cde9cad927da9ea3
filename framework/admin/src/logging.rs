//! A log filter that the admin API can change.

use std::sync::OnceLock;

use tracing_subscriber::{EnvFilter, Registry, filter::LevelFilter, reload};

/// The handle of the process's filter. It is global, as the subscriber is.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Returns a filter that operators can change while the process runs. It starts as `RUST_LOG`, or
/// as `default` if that is unset or invalid. Only the first filter of a process can be changed.
///
/// Attach it to the log's layers, as below. As a layer of its own, it would filter for all layers,
/// so that the level `warn` would also end the export of traces.
///
/// ```
/// use tracing_subscriber::prelude::*;
///
/// let log = tracing_subscriber::fmt::layer().and_then(duractor_admin::log_recorder());
/// tracing_subscriber::registry().with(log.with_filter(duractor_admin::log_filter("info"))).init();
/// ```
#[must_use]
pub fn log_filter(default: &str) -> reload::Layer<EnvFilter, Registry> {
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new(default));
    let (layer, handle) = reload::Layer::new(filter);
    FILTER.get_or_init(|| handle);
    layer
}

pub(crate) fn current() -> Option<String> {
    FILTER.get()?.with_current(ToString::to_string).ok()
}

/// Parses a filter. A directive without a level is rejected: `EnvFilter` would take a misspelled
/// level for a target, and silently turn off all other logging.
pub(crate) fn parse(text: &str) -> Result<EnvFilter, String> {
    let directives: Vec<_> = text.split(',').map(str::trim).collect();
    let has_level = |directive: &str| {
        let level = directive.rsplit('=').next().unwrap_or_default();
        !level.is_empty() && level.parse::<LevelFilter>().is_ok()
    };
    if let Some(directive) = directives.iter().find(|directive| !has_level(directive)) {
        return Err(format!(
            "{directive:?} has no level: expected LEVEL or TARGET=LEVEL, with a level of off, \
             error, warn, info, debug or trace"
        ));
    }
    let filter = EnvFilter::builder().with_regex(false).parse(directives.join(","));
    filter.map_err(|error| format!("the filter is invalid: {error}"))
}

pub(crate) fn set(text: &str) -> Result<(), String> {
    let unset = "the application has not installed `duractor_admin::log_filter`";
    FILTER.get().ok_or(unset)?.reload(parse(text)?).map_err(|error| error.to_string())
}
