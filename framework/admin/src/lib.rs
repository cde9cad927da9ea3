//! The admin API, dashboard and Prometheus endpoint for a Duractor node.
//!
//! Start the node with [`start_with_admin`](WithAdmin::start_with_admin) instead of `start`, and
//! set `DURACTOR_ADMIN_LISTEN` and `DURACTOR_ADMIN_TOKEN`, or the same keys in the node's
//! configuration:
//!
//! ```no_run
//! use duractor::Node;
//! use duractor_admin::WithAdmin;
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::builder("data").start_with_admin().await?;
//! # Ok(())
//! # }
//! ```
//!
//! To mount the routes in the application's own server, use [`Admin`].
//!
//! Any node answers for the whole cluster. Only `/livez` and `/readyz` are open; every other route
//! needs a bearer token or a client certificate. `/openapi.json` describes the routes, and [`api`]
//! has the types of their bodies.

// Each module imports only those before it: build_info, api, error, http, audit, logging, logged,
// disk, machine, prometheus, access, context, registry, routes, dashboard, webhook, admin.

mod access;
mod admin;
pub mod api;
pub mod audit;
pub mod build_info;
mod context;
mod dashboard;
mod disk;
mod error;
mod fsync_probe;
#[doc(hidden)]
pub mod fuzzing;
pub mod http;
mod logged;
mod logging;
mod machine;
mod prometheus;
mod registry;
mod routes;
mod signal;
mod site_link;
mod webhook;

pub use admin::{Admin, WithAdmin};
pub use error::AdminError;
pub use logged::log_recorder;
pub use logging::{init_logging, log_filter, log_layer};
pub use signal::shutdown_signal;
