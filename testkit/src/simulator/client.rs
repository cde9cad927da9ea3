//! A client outside the cluster.

use std::sync::Arc;

use duractor::{
    Client,
    cluster::{ClientComponents, ClusterError, connect::Connect, discovery::Fixed},
    config::Loader,
};
use duractor_journal::{Member, Transport};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;

use super::{
    env::SimEnv,
    machines::Machines,
    network::{SimNetwork, Stop},
};

/// The client's links.
struct ClientLinks {
    net: Arc<SimNetwork>,
    me: Mutex<Option<Member>>,
}

impl Connect for ClientLinks {
    fn connect(&self, me: Member) -> BoxFuture<'_, Result<Arc<dyn Transport>, ClusterError>> {
        *self.me.lock() = Some(me);
        Box::pin(std::future::ready(Ok(self.net.start(me))))
    }

    fn disconnect(&self) -> BoxFuture<'_, ()> {
        if let Some(me) = self.me.lock().take() {
            self.net.stop(me.node, Stop::Killed);
        }
        Box::pin(std::future::ready(()))
    }
}

/// Connects a client to the cluster named `simulated` that runs on these machines.
pub async fn connect_client(machines: &Machines, seed: u64) -> Result<Client, ClusterError> {
    let config = Loader::new().set("cluster.name", "simulated").load()?;
    let connect = Arc::new(ClientLinks { net: machines.net.clone(), me: Mutex::default() });
    let discovery = vec![Arc::new(Fixed(machines.addresses())) as _];
    let env = SimEnv::new(seed).env();
    Client::connect_with(ClientComponents { config, env, connect, discovery }).await
}
