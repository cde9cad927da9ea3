//! The HTTP server and client that the admin API, its webhook and the CLI use.

mod client;
pub(crate) mod extract;
pub(crate) mod server;
pub(crate) mod strangers;
pub(crate) mod tls;

pub use client::{Client, ClientTls, client};
pub use server::{Bounds, serve, within};
