//! `orders certs`: generates a CA, node certificates and node configurations for a local cluster.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use clap::Args;
use duractor::{BoxError, link::dev::DevCa};

/// Options for a TLS-secured cluster on this machine.
#[derive(Args)]
pub struct Options {
    /// Directory for the certificates and configurations. Created if necessary.
    #[arg(long, value_name = "DIR", default_value = "orders-cluster")]
    dir: PathBuf,
    /// Name of the cluster. It is stored in the certificates, so nodes of other clusters are
    /// rejected.
    #[arg(long, value_name = "NAME", default_value = "orders")]
    cluster: String,
    /// Number of nodes.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=9))]
    nodes: u16,
    /// Cluster port of the first node. The other nodes use the following ports.
    #[arg(long, value_name = "PORT", default_value_t = 7001)]
    first_port: u16,
}

/// Generates the files and prints the paths of the configurations.
pub(crate) fn run(Options { dir, cluster, nodes, first_port }: Options) -> Result<(), BoxError> {
    let addresses = (0..nodes).map(|n| SocketAddr::from(([127, 0, 0, 1], first_port + n)));
    for config in write(&dir, &cluster, &Vec::from_iter(addresses))? {
        println!("{}", config.display());
    }
    Ok(())
}

/// Writes the certificates and one configuration per address, and returns the latter's paths.
pub fn write(dir: &Path, name: &str, addresses: &[SocketAddr]) -> Result<Vec<PathBuf>, BoxError> {
    let ca = DevCa::create(dir.join("certs"), name)?;
    let seeds = Vec::from_iter(addresses.iter().map(ToString::to_string));
    let write = |(number, address): (u32, &SocketAddr)| {
        let (tls, data) = (ca.node(number)?, dir.join(format!("node{number}")));
        let sections = [
            format!("[node]\nnumber = {number}\ndata_dir = {data:?}\n"),
            format!("[cluster]\nname = {name:?}\n"),
            format!("[net]\nlisten = \"{address}\"\n"),
            format!(
                "[tls]\nca = {:?}\ncert = {:?}\nkey = {:?}\n",
                tls.ca, tls.certificate, tls.key
            ),
            format!("[discovery]\nseeds = {seeds:?}\n"),
        ];
        let path = data.with_extension("toml");
        fs::write(&path, sections.join("\n")).map_err(|it| format!("{}: {it}", path.display()))?;
        Ok(path)
    };
    (1..).zip(addresses).map(write).collect()
}
