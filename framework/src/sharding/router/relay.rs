//! Relaying of commands through a third node, for when this node has no link to the leader.
//!
//! ```text
//!   caller's node ───╳─── the shard's leader
//!         └── a third node ──┘
//! ```
//!
//! The third node treats such a command like any other, except where it would redirect the caller
//! to the leader: it then forwards the command to the leader, once, and returns the reply. A prefix
//! on the command's name requests this. A release that does not know the prefix sees an unknown
//! command and does nothing.

use std::sync::Arc;

use duractor_journal::Member;
use futures_util::FutureExt;
use tokio::time::Instant;

use super::{OwnedCommand, Router, TriedNodes, wire::Place};
use crate::support::task::begin;

const RELAY_PREFIX: &str = "duractor.pass-on:";

/// Returns the wire name of a command that is to be relayed.
pub(super) fn mark(command: &str) -> String {
    format!("{RELAY_PREFIX}{command}")
}

/// Returns a name without the relay prefix, and whether that was present.
pub(super) fn unmark(command: &str) -> (&str, bool) {
    command.strip_prefix(RELAY_PREFIX).map_or((command, false), |name| (name, true))
}

impl Router {
    /// Chooses a relay to `to`, preferring the node tried `before`, which may have named it.
    /// Returns `None` if there is a direct link. Also returns `None` once after all relays have
    /// been tried, so that the caller backs off.
    pub(super) fn choose_relay(
        &self,
        to: Member,
        before: Option<Member>,
        asked: &mut TriedNodes,
    ) -> Option<Member> {
        let peers = self.transport.peers();
        if peers.contains(&to) {
            return None;
        }
        let before = before.filter(|before| peers.contains(before));
        let next = before.into_iter().chain(peers).find(|peer| !asked.relay.contains(peer));
        if let Some(next) = next {
            asked.relay.insert(next);
        } else {
            asked.relay.clear();
        }
        next
    }

    /// Forwards a command to its shard's leader, and returns the reply to the node that requested
    /// the relay.
    pub(super) fn pass_on(
        self: Arc<Self>,
        to: Member,
        command: OwnedCommand,
        place: Option<Place>,
        back: (Member, u64, Instant),
    ) {
        let passed = async move {
            let reply = self.ask(to, &command.outgoing(), false, place, back.2).await;
            self.reply(back, reply);
        };
        begin(passed.boxed());
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::OnceLock, time::Duration};

    use bytes::Bytes;
    use duractor_journal::{
        EntityId,
        transport::{Event, Priority, Receiver, SendError},
    };
    use parking_lot::Mutex;

    use super::*;
    use crate::{
        entity::{erased_effect::Options, error::AskError},
        net::{
            framing::Rejection,
            mock_transport::{MockTransport, PEER, Wire},
        },
        sharding::router::{Outgoing, wire::Frame},
    };

    /// A mock link to a node that rejects every command.
    #[derive(Default)]
    struct Rejecting {
        receiver: OnceLock<Arc<dyn Receiver>>,
        received: Mutex<Vec<String>>,
    }

    impl MockTransport for Rejecting {
        fn send(&self, _: Priority, frame: Bytes) -> Result<(), SendError> {
            let Ok(Frame::Ask(ask)) = Frame::decode(&frame) else { panic!("{frame:?}") };
            self.received.lock().push(ask.command.to_owned());
            let unknown = AskError::unknown_command(ask.kind, ask.command);
            let reply = Frame::Reply { id: ask.id, reply: Err(Rejection::from(&unknown)) };
            let frame = reply.encode().expect("encodes");
            self.receiver.get().expect("set").event(Event::Frame { from: PEER, session: 1, frame });
            Ok(())
        }

        fn listen(&self, receiver: Arc<dyn Receiver>) {
            // This is called only once.
            let _ = self.receiver.set(receiver);
        }
    }

    #[tokio::test]
    async fn relayed_command_has_a_prefix() {
        let link = Wire::new(Rejecting::default());
        let router = Router::for_test(link.clone());
        let entity = EntityId::new("order", "1").expect("valid");
        let (payload, options) = (Bytes::new(), Options::default());
        let (entity, payload, options) = (&entity, &payload, &options);
        let outgoing = Outgoing { entity, command: "Pay", version: 1, payload, options };
        let until = Instant::now() + Duration::from_secs(60);
        for pass_on in [true, false] {
            router.ask(PEER, &outgoing, pass_on, None, until).await.expect_err("unknown");
        }
        // These wire names must never change.
        let received = link.received.lock().clone();
        assert_eq!(received, ["duractor.pass-on:Pay", "Pay"]);
        assert_eq!([unmark(&received[0]), unmark(&received[1])], [("Pay", true), ("Pay", false)]);
    }
}
