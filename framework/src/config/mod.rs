//! Node configuration: one typed [`Config`] loaded from a file, the environment and flags.
//!
//! The sources, in increasing precedence, are the defaults, a TOML file, environment variables
//! named `DURACTOR_SECTION_KEY`, and flags named `--section-key` (feature `cli`). Every key has a
//! default. [`keys::KEYS`] lists all keys; the flags, variables, validation and help texts are
//! derived from it. Unknown keys and out-of-range values are rejected, and all problems are
//! reported at once. An unknown variable only causes a [warning](Config::warnings).
//!
//! Numbers can have units, as in `"1.5s"` or `"64 MiB"`, and values can refer to environment
//! variables, as in `"${HOSTNAME}:7400"`.
//!
//! ```
//! use duractor::config::{Config, Loader};
//!
//! let config = Loader::new()
//!     .text("node1.toml", "[node]\nnumber = 1\n[cluster]\nname = \"orders\"\n")
//!     .variables([("DURACTOR_TIMING_HEARTBEAT_MS", "40ms")])
//!     .load()?;
//! assert_eq!((config.cluster.name.as_str(), config.timing.heartbeat_ms), ("orders", 40));
//! assert!(config.explain().contains("the variable DURACTOR_TIMING_HEARTBEAT_MS"));
//!
//! let result = Loader::new().text("node1.toml", "[cluster]\nshards = 2000").load();
//! let error = result.expect_err("at most 1024 shards are allowed").to_string();
//! assert!(error.contains("cluster.shards = 2000 (node1.toml): expected 1 to 1024"), "{error}");
//! # Ok::<(), duractor::config::ConfigError>(())
//! ```

mod admin;
pub mod backend;
mod backup;
mod broker;
mod check;
mod cluster;
mod declare;
mod encryption;
mod erasure;
mod error;
mod file;
#[cfg(feature = "cli")]
mod flags;
pub(crate) mod ignored;
mod journal;
mod key;
pub mod keys;
mod kind;
mod load;
mod log;
mod node_number;
mod paths;
mod projections;
mod provenance;
mod quantity;
mod registered;
mod reloadable;
mod resolve;
mod runtime;
mod sections;
mod site;
mod sources;
mod suggest;
mod tenants;
mod tier;
mod value;
mod variables;
mod version;
mod watcher;
pub mod witness;

pub use admin::{AdminSection, Secret};
pub use backup::BackupSection;
pub use broker::{KafkaSection, NatsSection};
pub use cluster::{
    ClusterSection, DenySection, DiscoverySection, NetSection, NodeSection, RecoverySection,
    TimingSection, TlsSection,
};
pub use encryption::{EncryptionSection, LogCompression};
pub use erasure::ErasureSection;
pub use error::{ConfigError, Problem};
#[cfg(feature = "cli")]
pub use flags::Flags;
pub use journal::JournalSection;
pub use load::Loader;
pub use log::{LogSection, ScrubSection};
pub use projections::ProjectionsSection;
#[doc(hidden)]
pub use quantity::parse_duration;
pub use reloadable::Reloadable;
pub use runtime::RuntimeSection;
pub use sections::{Config, Setting};
pub use site::{SitePeer, SiteSection};
pub use tenants::{TenantLimit, TenantsSection};
pub use tier::TierSection;
pub use version::Version;
pub use watcher::Watcher;
