//! Notification of receivers and membership subscribers when sessions start and end.

use std::{
    collections::BTreeSet,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};

use duractor_journal::{
    Member,
    transport::{Channel, Event, Receiver},
};
use futures_util::Stream;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use super::{
    peer::{Link, Phase},
    peer_identity::is_client,
    receivers::Receivers,
};

/// A change in a peer's connectivity. Clients are not reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Membership {
    /// The peer connected for the first time since this node started.
    PeerUp {
        /// The peer.
        peer: Member,
    },
    /// The peer became unreachable.
    PeerUnreachable {
        /// The peer.
        peer: Member,
    },
    /// The peer reconnected.
    PeerBack {
        /// The peer.
        peer: Member,
    },
}

/// The stream of peer connectivity changes returned by
/// [`Links::membership`](super::Links::membership). It starts with the peers that were up at the
/// time of the call.
pub struct MembershipEvents(mpsc::UnboundedReceiver<Membership>);

impl Stream for MembershipEvents {
    type Item = Membership;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Membership>> {
        self.0.poll_recv(context)
    }
}

#[derive(Default)]
struct Subscribers {
    /// All peers that have ever been up.
    known: BTreeSet<Member>,
    /// The channels are unbounded, because each session adds only two events.
    subscribers: Vec<mpsc::UnboundedSender<Membership>>,
    closed: bool,
}

/// The announcer of session starts and ends.
#[derive(Default)]
pub(crate) struct EventHub {
    pub(crate) receivers: Arc<Receivers>,
    /// Held while sessions start or end and while receivers change, so that each receiver gets each
    /// event exactly once.
    changing: Mutex<Subscribers>,
}

impl EventHub {
    /// Announces a session. Returns false if it has already ended.
    pub(crate) fn up(&self, link: &Link) -> bool {
        let mut changing = self.changing.lock();
        let Some(mut phase) = link.begin() else { return false };
        *phase = Phase::Up;
        link.set_announced(true);
        let (peer, session) = (link.peer, link.number);
        let dialled = link.dialled;
        let version = link.version.0;
        tracing::info!(%peer, session, dialled, version, "a link is up");
        self.receivers.broadcast(|| Event::Up { peer, session });
        link.drain_early();
        drop(phase);
        if is_client(peer) {
            return true;
        }
        let first = changing.known.insert(peer);
        changing.announce(if first {
            Membership::PeerUp { peer }
        } else {
            Membership::PeerBack { peer }
        });
        true
    }

    /// Announces the end of a session, after all of its frames. Returns false if it has already
    /// ended.
    pub(crate) fn down(&self, link: &Link) -> bool {
        let mut changing = self.changing.lock();
        let mut phase = link.phase();
        let was = std::mem::replace(&mut *phase, Phase::Ended);
        link.set_announced(false);
        if was == Phase::Up {
            let (peer, session) = (link.peer, link.number);
            let reason = link.close_reason().unwrap_or("the connection ended");
            tracing::info!(%peer, session, reason, "a link is down");
            self.receivers.broadcast(|| Event::Down { peer, session });
            if !is_client(peer) {
                changing.announce(Membership::PeerUnreachable { peer });
            }
        }
        was != Phase::Ended
    }

    /// Sets a channel's receiver, and announces to it the `links` that are up. No frames are
    /// dispatched in the meantime.
    pub(crate) fn listen(
        &self,
        channel: Channel,
        receiver: Arc<dyn Receiver>,
        links: impl FnOnce() -> Vec<Arc<Link>>,
    ) {
        let _changing = self.changing.lock();
        let links = links();
        let phases: Vec<_> = links.iter().map(|link| (link, link.phase())).collect();
        self.receivers.set(channel, receiver.clone());
        for (link, phase) in phases {
            if *phase == Phase::Up {
                receiver.event(Event::Up { peer: link.peer, session: link.number });
            }
        }
    }

    pub(crate) fn follow(&self, links: impl FnOnce() -> Vec<Arc<Link>>) -> MembershipEvents {
        let (sender, receiver) = mpsc::unbounded_channel();
        let mut changing = self.changing.lock();
        let up = |link: &&Arc<Link>| link.is_up() && !is_client(link.peer);
        for link in links().iter().filter(up) {
            let _ = sender.send(Membership::PeerUp { peer: link.peer });
        }
        if !changing.closed {
            changing.subscribers.push(sender);
        }
        MembershipEvents(receiver)
    }

    /// Ends the subscribers' streams.
    pub(crate) fn close(&self) {
        let mut changing = self.changing.lock();
        changing.closed = true;
        changing.subscribers.clear();
    }
}

impl Subscribers {
    fn announce(&mut self, what: Membership) {
        self.subscribers.retain(|subscriber| subscriber.send(what).is_ok());
    }
}
