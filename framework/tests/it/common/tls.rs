//! Configurations of real nodes and clients, which use mutual TLS on loopback.

use super::*;

/// Creates a temporary directory with the certificate authority of the cluster `test`.
pub fn home_with_ca() -> (TempDir, DevCa) {
    let home = tempfile::tempdir().unwrap();
    let ca = DevCa::create(home.path().join("ca"), "test").unwrap();
    (home, ca)
}

/// Returns the settings that nodes and clients of the cluster `test` have in common.
pub fn tls_settings(files: &TlsFiles, shards: u16, seeds: &str) -> Loader {
    Loader::new()
        .set("cluster.name", "test")
        .set("cluster.shards", shards.to_string())
        .set("tls.ca", files.ca.display().to_string())
        .set("tls.cert", files.certificate.display().to_string())
        .set("tls.key", files.key.display().to_string())
        .set("discovery.seeds", seeds)
}

/// Like [`tls_settings`], for a process that listens on any free port and settles quickly. A
/// busy machine causes no elections, which would fail commands that have no request id.
pub fn loopback_settings(files: &TlsFiles, shards: u16, seeds: &str) -> Loader {
    tls_settings(files, shards, seeds)
        .set("net.listen", "127.0.0.1:0")
        .set("timing.settle_ms", "200")
        .set("timing.heartbeat_ms", "100")
        .set("timing.election_min_ms", "600")
        .set("timing.election_max_ms", "1200")
        .set("timing.peer_timeout_ms", "2000")
}

pub fn node_config(settings: Loader, number: u32, data_dir: &Path) -> Config {
    let settings = settings.set("node.number", number.to_string());
    settings.set("node.data_dir", data_dir.display().to_string()).load().unwrap()
}
