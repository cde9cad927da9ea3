//! Runs the transport contract suite on links, with and without mutual TLS.

use std::{io::ErrorKind, net::SocketAddr};

use duractor::link::LinkError;
use duractor_journal::transport::contract::Provider;

use crate::{
    common::*,
    link_kit::{Proxy, Site},
};

/// Nodes on loopback, each behind a proxy that can stop reading.
struct Nodes {
    site: Site,
    running: Mutex<BTreeMap<u32, (Arc<Links>, Proxy)>>,
    stopped: Mutex<BTreeMap<u32, (SocketAddr, Proxy)>>,
}

impl Nodes {
    fn new(site: Site) -> Self {
        Self { site, running: Mutex::default(), stopped: Mutex::default() }
    }
}

/// Starts links, retrying while the port is in use. A restarted node reuses its port, which another
/// process may briefly hold for an outgoing connection.
async fn listening(config: LinkConfig) -> Arc<Links> {
    loop {
        match Links::start(config.clone()).await {
            Ok(links) => return links,
            Err(LinkError::Listen { error, .. }) if error.kind() == ErrorKind::AddrInUse => {
                sleep(millis(20)).await;
            }
            Err(error) => panic!("{error}"),
        }
    }
}

impl Provider for Nodes {
    async fn start(&self, node: u32) -> Arc<dyn Transport> {
        let mut config = self.site.config(node);
        let before = self.stopped.lock().unwrap().remove(&node);
        if let Some((address, _)) = &before {
            config.listen = *address;
        }
        let links = listening(config).await;
        let proxy = match before {
            Some((_, proxy)) => proxy,
            None => Proxy::start(links.address()).await,
        };
        self.running.lock().unwrap().insert(node, (links.clone(), proxy));
        links
    }

    async fn stop(&self, node: u32) {
        let (links, proxy) = self.running.lock().unwrap().remove(&node).unwrap();
        links.shutdown().await;
        self.stopped.lock().unwrap().insert(node, (links.address(), proxy));
    }

    fn address(&self, node: u32) -> String {
        let running = self.running.lock().unwrap();
        let stopped = self.stopped.lock().unwrap();
        let proxy = running.get(&node).map(|(_, proxy)| proxy);
        proxy.or_else(|| stopped.get(&node).map(|(_, proxy)| proxy)).unwrap().address.to_string()
    }

    fn hold(&self, node: u32, held: bool) {
        self.running.lock().unwrap()[&node].1.hold(held);
    }
}

mod tls {
    use super::*;

    duractor_journal::transport_contract!(
        #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
        Nodes::new(Site::tls())
    );
}

mod insecure {
    use super::*;

    duractor_journal::transport_contract!(
        #[tokio::test(flavor = "multi_thread", worker_threads = 4)]
        Nodes::new(Site::insecure())
    );
}
