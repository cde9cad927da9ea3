//! The HTTP server and client that the admin API, its webhook and the CLI use.

mod client;
pub(crate) mod connections;
pub(crate) mod extract;
pub(crate) mod server;
mod socket;
pub(crate) mod tls;

pub use client::{Client, ClientTls, client};
pub use server::{Bounds, serve, within};

/// Returns whether the host of an address or URL is on loopback. Names are not resolved.
#[must_use]
pub fn is_loopback(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<std::net::IpAddr>();
    host.eq_ignore_ascii_case("localhost") || ip.is_ok_and(|ip| ip.is_loopback())
}
