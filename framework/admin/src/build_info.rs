//! The version of Duractor in this program, as the status and the metrics report it.

/// The version, such as `0.1.1`.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The first eight digits of Duractor's commit, if the build knows it.
///
/// The commit is known in a published package, in a release build from a Git checkout, and in any
/// build with the environment variable `DURACTOR_COMMIT`. It does not reflect uncommitted changes.
pub const COMMIT: Option<&str> = option_env!("DURACTOR_BUILD_COMMIT");

/// The version and, if it is known, the commit, such as `0.1.1 (1a2b3c4d)`.
pub const LONG_VERSION: &str = env!("DURACTOR_BUILD_VERSION");
