//! The clients connected to this node.
//!
//! A client is not a member. Its session is tracked separately, so it is invisible to counting,
//! placement, probing and voting. The peer filter lets it reach only entities, and it receives the
//! member list on the cluster channel.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard, PoisonError},
};

use duractor_journal::Member;

/// The clients connected to one node.
#[derive(Default)]
pub(crate) struct Guests(Mutex<BTreeMap<Member, Guest>>);

struct Guest {
    session: u64,
    /// The revision of the cluster state that was last sent to the client.
    told: Option<u64>,
}

impl Guests {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<Member, Guest>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the number of connected clients.
    pub(crate) fn count(&self) -> usize {
        self.lock().len()
    }

    pub(crate) fn comes(&self, client: Member, session: u64) {
        self.lock().insert(client, Guest { session, told: None });
    }

    /// Removes a client's session. Returns `false` if the client has already reconnected.
    pub(crate) fn goes(&self, client: Member, session: u64) -> bool {
        let mut guests = self.lock();
        let goes = guests.get(&client).is_some_and(|guest| guest.session == session);
        if goes {
            guests.remove(&client);
        }
        goes
    }

    /// Returns the clients that have not been sent this revision.
    pub(crate) fn untold(&self, revision: u64) -> Vec<Member> {
        let guests = self.lock();
        let untold = guests.iter().filter(|(_, guest)| guest.told != Some(revision));
        untold.map(|(client, _)| *client).collect()
    }

    pub(crate) fn told(&self, client: Member, revision: u64) {
        if let Some(guest) = self.lock().get_mut(&client) {
            guest.told = Some(revision);
        }
    }
}
