//! The process's log, with a filter that the admin API can change.

use std::{
    io::{IsTerminal, stderr},
    sync::OnceLock,
};

use tracing_subscriber::{
    EnvFilter, Layer, Registry, filter::LevelFilter, fmt, prelude::*, reload,
};

use crate::logged::log_recorder;

/// The libraries report a node that is down many times per second, whereas Duractor reports it
/// once.
const DEFAULT_FILTER: &str = "info,openraft=error,openraft::raft=off,ractor_cluster=error";

/// The handle of the process's filter. It is global, as the subscriber is.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Logs to standard error, with [`log_filter`] and [`log_recorder`]. Unless `RUST_LOG` is set, the
/// level is `info`, without the repeated warnings of the Raft and cluster libraries.
///
/// # Panics
///
/// Panics if the process already has a tracing subscriber.
pub fn init_logging() {
    tracing_subscriber::registry().with(log_layer()).init();
}

/// Returns the layer that [`init_logging`] installs, for a subscriber that has other layers too.
/// The log's filter does not apply to those.
#[must_use]
pub fn log_layer() -> impl Layer<Registry> {
    let log = fmt::layer().with_writer(stderr).with_ansi(stderr().is_terminal());
    // Otherwise, failing to write a log line, as on a full disk, panics at the logging call.
    log.log_internal_errors(false).and_then(log_recorder()).with_filter(log_filter(DEFAULT_FILTER))
}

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
