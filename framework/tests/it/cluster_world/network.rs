//! Connects nodes to the in-memory network.

use super::*;

/// A node's connection to the in-memory network.
pub struct Wire {
    network: MemoryNetwork,
    address: String,
    /// Whether this node is connected. Another node may later use the address, and must not be
    /// stopped by this one.
    is_connected: AtomicBool,
}

impl Wire {
    pub fn new(network: MemoryNetwork, address: String) -> Arc<Self> {
        Arc::new(Self { network, address, is_connected: AtomicBool::new(false) })
    }
}

impl Connect for Wire {
    fn connect(&self, me: Member) -> BoxFuture<'_, Result<Arc<dyn Transport>, ClusterError>> {
        Box::pin(async move {
            self.is_connected.store(true, Relaxed);
            Ok(self.network.start(me, &self.address) as Arc<dyn Transport>)
        })
    }

    fn disconnect(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.is_connected.swap(false, Relaxed) {
                self.network.stop(&self.address);
            }
        })
    }
}
