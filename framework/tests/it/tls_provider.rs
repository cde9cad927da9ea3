//! Applications can use rustls alongside Duractor.

use rustls::{ClientConfig, RootCertStore, ServerConfig};

/// These builders panic unless exactly one crypto provider is enabled in the dependency graph.
#[test]
#[expect(deprecated, reason = "applications and their libraries still call them")]
fn rustls_has_a_default_crypto_provider() {
    let roots = RootCertStore::empty();
    let _ = ClientConfig::builder().with_root_certificates(roots).with_no_client_auth();
    let _ = ServerConfig::builder().with_no_client_auth();
}
