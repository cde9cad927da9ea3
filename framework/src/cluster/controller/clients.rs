//! The clients connected to this node.
//!
//! A client is not a member. Its session is tracked separately, so it is invisible to counting,
//! placement, probing and voting. The peer filter lets it reach only entities, and it receives the
//! member list on the cluster channel.

use std::collections::BTreeMap;

use duractor_journal::Member;
use parking_lot::Mutex;

/// The clients connected to one node.
#[derive(Default)]
pub(crate) struct ConnectedClients(Mutex<BTreeMap<Member, ConnectedClient>>);

struct ConnectedClient {
    session: u64,
    /// The revision of the cluster state that was last sent to the client.
    notified: Option<u64>,
}

impl ConnectedClients {
    /// Returns the number of connected clients.
    pub(crate) fn count(&self) -> usize {
        self.0.lock().len()
    }

    pub(crate) fn connect(&self, client: Member, session: u64) {
        self.0.lock().insert(client, ConnectedClient { session, notified: None });
    }

    /// Removes a client's session. Returns `false` if the client has already reconnected.
    pub(crate) fn disconnect(&self, client: Member, session: u64) -> bool {
        let mut clients = self.0.lock();
        let disconnect = clients.get(&client).is_some_and(|entry| entry.session == session);
        if disconnect {
            clients.remove(&client);
        }
        disconnect
    }

    /// Returns the clients that have not been sent this revision.
    pub(crate) fn outdated(&self, revision: u64) -> Vec<Member> {
        let clients = self.0.lock();
        let outdated = clients.iter().filter(|(_, entry)| entry.notified != Some(revision));
        outdated.map(|(client, _)| *client).collect()
    }

    pub(crate) fn notified(&self, client: Member, revision: u64) {
        if let Some(entry) = self.0.lock().get_mut(&client) {
            entry.notified = Some(revision);
        }
    }
}
