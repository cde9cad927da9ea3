//! Commands for a leader that this node has no link to, as where one line is cut: another node passes them
//! on.
//!
//! ```text
//!   caller's node ───╳─── the shard's leader
//!         └── a third node ──┘
//! ```
//!
//! The third one treats such a command as any other. Only where it does not own the shard, and would name the
//! leader, it gives the command to that one, once, and brings the answer back. A mark before the command's
//! name asks for this: a release that does not know it knows no command of that name, and does nothing.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::{EntityId, Member};
use futures_util::FutureExt;
use tokio::time::Instant;

use super::{Asked, Outgoing, Router};
use crate::{entity::erased_effect::Options, support::task::begin};

const MARK: &str = "duractor.pass-on:";

/// The name under which a command travels that is to be passed on.
pub(super) fn mark(command: &str) -> String {
    format!("{MARK}{command}")
}

/// Takes the mark off. False where there is none.
pub(super) fn unmark(command: &mut String) -> bool {
    let marked = command.starts_with(MARK);
    if marked {
        command.drain(..MARK.len());
    }
    marked
}

/// A command that is passed on where this node does not own its shard.
pub(super) struct Passing {
    pub(super) entity: EntityId,
    pub(super) command: String,
    pub(super) version: u16,
    pub(super) payload: Bytes,
    pub(super) options: Options,
}

impl Router {
    /// Who is to pass a command on to a node: who was asked `before`, as that one may have named it, or
    /// another. `None` where the node is linked; and once where everybody was asked, as it is time to wait
    /// then.
    pub(super) fn detour(
        &self,
        to: Member,
        before: Option<Member>,
        asked: &mut Asked,
    ) -> Option<Member> {
        let peers = self.transport.peers();
        if peers.contains(&to) {
            return None;
        }
        let before = before.filter(|before| peers.contains(before));
        let next = before.into_iter().chain(peers).find(|peer| !asked.passing.contains(peer));
        if let Some(next) = next {
            asked.passing.insert(next);
        } else {
            asked.passing.clear();
        }
        next
    }

    /// Gives a command to who leads its shard, and the answer to who asked for that.
    pub(super) fn pass_on(
        self: Arc<Self>,
        to: Member,
        passing: Passing,
        back: (Member, u64, Instant),
    ) {
        let passed = async move {
            let Passing { entity, command, version, payload, options } = &passing;
            let command = command.as_str();
            let outgoing = Outgoing { entity, command, version: *version, payload, options };
            let answer = self.ask(to, &outgoing, false, back.2).await;
            self.answer(back, answer);
        };
        begin(passed.boxed());
    }
}

#[cfg(test)]
mod tests {
    use std::{
        sync::{Mutex, OnceLock},
        time::Duration,
    };

    use duractor_journal::{
        Env,
        transport::{Class, Event, Receiver, SendError},
    };

    use super::*;
    use crate::{
        entity::error::AskError,
        net::{
            framing::Refusal,
            mock_transport::{PEER, StandIn, Wire},
        },
        sharding::router::wire::Frame,
    };

    /// The wire to a node of a release that knows no mark, nor the command that it sees.
    #[derive(Default)]
    struct Older {
        ear: OnceLock<Arc<dyn Receiver>>,
        heard: Mutex<Vec<String>>,
    }

    impl StandIn for Older {
        fn send(&self, _: Class, frame: Bytes) -> Result<(), SendError> {
            let Ok(Frame::Ask(ask)) = Frame::decode(&frame) else { panic!("{frame:?}") };
            self.heard.lock().expect("lock").push(ask.command.clone());
            let unknown = AskError::UnknownCommand { kind: ask.kind, command: ask.command };
            let answer = Frame::Answer { id: ask.id, answer: Err(Refusal::from(&unknown)) };
            let frame = answer.encode().expect("encodes");
            self.ear.get().expect("set").event(Event::Frame { from: PEER, session: 1, frame });
            Ok(())
        }

        fn listen(&self, ear: Arc<dyn Receiver>) {
            // It is set once.
            let _ = self.ear.set(ear);
        }
    }

    #[tokio::test]
    async fn a_release_that_passes_nothing_on_does_nothing() {
        let older = Wire::new(Older::default());
        let router = Router::start(older.clone(), 1, &Env::production());
        let entity = EntityId::new("order", "1").expect("valid");
        let (payload, options) = (Bytes::new(), Options::default());
        let (entity, payload, options) = (&entity, &payload, &options);
        let outgoing = Outgoing { entity, command: "Pay", version: 1, payload, options };
        let until = Instant::now() + Duration::from_secs(60);
        let error = router.ask(PEER, &outgoing, true, until).await.expect_err("not passed on");
        assert!(matches!(error, AskError::Unavailable { .. }), "tried again: {error}");
        let error = router.ask(PEER, &outgoing, false, until).await.expect_err("unknown");
        assert!(matches!(error, AskError::UnknownCommand { .. }), "{error}");
        // These bytes never change.
        let mut heard = older.heard.lock().expect("lock").clone();
        assert_eq!(heard, ["duractor.pass-on:Pay", "Pay"]);
        assert!(unmark(&mut heard[0]) && !unmark(&mut heard[1]));
        assert_eq!(heard, ["Pay", "Pay"]);
    }
}
