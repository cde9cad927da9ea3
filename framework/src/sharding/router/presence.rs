//! Which peers are listening for commands.
//!
//! A node drops commands before its router has started, and a closing link drops those in flight.
//! A `tell` cannot be repeated then, so it is sent only to a peer that has answered a probe in this
//! session and has not announced its shutdown since.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
    time::Duration,
};

use bytes::Bytes;
use duractor_journal::Member;
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::{Router, batches::Purpose, wire::Frame};
use crate::support::task::deadline;

/// How long a node that shuts down waits for a peer to stop sending tells.
const LEAVE_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Default)]
pub(super) struct Presence {
    /// Whether each connected member or client is known to be listening.
    peers: Mutex<BTreeMap<Member, bool>>,
    is_leaving: AtomicBool,
}

impl Presence {
    pub(super) fn connected(&self, peer: Member) {
        self.peers.lock().insert(peer, false);
    }

    pub(super) fn disconnected(&self, peer: Member) {
        self.peers.lock().remove(&peer);
    }

    pub(super) fn set_listening(&self, peer: Member, is_listening: bool) {
        self.peers.lock().entry(peer).and_modify(|known| *known = is_listening);
    }
}

impl Router {
    /// Returns whether a tell may be sent to a peer, and probes the peer if not.
    pub(super) fn is_listening(&self, peer: Member) -> bool {
        let is_listening = self.presence.peers.lock().get(&peer) != Some(&false);
        if !is_listening {
            // The next attempt probes again.
            let _ = Frame::Probe.encode().map(|frame| self.send_frame(peer, &frame));
        }
        is_listening
    }

    pub(super) fn answer_probe(&self, from: Member) {
        if !self.presence.is_leaving.load(SeqCst) {
            let _ = Frame::Listening.encode().map(|frame| self.send_frame(from, &frame));
        }
    }

    /// Stops sending tells to a peer, and confirms that behind those already sent.
    pub(super) fn peer_leaves(self: &Arc<Self>, from: Member, id: u64) {
        self.presence.set_listening(from, false);
        self.reply((from, id, deadline(LEAVE_TIMEOUT)), Ok(Bytes::new()));
    }

    /// Makes the peers stop sending tells to this node, and waits until they have the results of
    /// those that they sent.
    pub(crate) async fn leave(self: &Arc<Self>) {
        self.presence.is_leaving.store(true, SeqCst);
        let peers: Vec<_> = self.presence.peers.lock().keys().copied().collect();
        join_all(peers.into_iter().map(|peer| timeout(LEAVE_TIMEOUT, self.take_leave(peer)))).await;
    }

    async fn take_leave(self: &Arc<Self>, peer: Member) -> Option<()> {
        // The first response follows the peer's last tell, and the second request its rejection.
        for _ in 0..2 {
            let mut request = self.pending.ask(peer, usize::MAX).ok()?;
            let frame = Frame::Leaving { id: request.id }.encode().ok()?;
            self.send_batched(peer, (frame, Purpose::Command(request.id)), false).ok()?;
            (&mut request.response).await.ok()?.ok()?;
        }
        Some(())
    }
}
