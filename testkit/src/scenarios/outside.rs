//! A client outside the cluster.

use duractor::{
    Client,
    cluster::{ClientComponents, ClusterError, connect::Connect, discovery::Fixed},
    config::Loader,
};
use duractor_journal::Transport;

use crate::scenarios::prelude::*;

/// The client's links.
struct ClientLinks {
    net: Arc<SimNetwork>,
    me: Lock<Option<Member>>,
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

/// Connects a client to the cluster named `simulated`, whose nodes have these addresses.
pub(super) async fn connect_client(
    net: &Arc<SimNetwork>,
    addresses: Vec<String>,
    seed: u64,
) -> Result<Client, ClusterError> {
    let config = Loader::new().set("cluster.name", "simulated").load()?;
    let connect = Arc::new(ClientLinks { net: net.clone(), me: Lock::default() });
    let discovery = vec![Arc::new(Fixed(addresses)) as _];
    let env = SimEnv::new(seed).env();
    Client::connect_with(ClientComponents { config, env, connect, discovery }).await
}
