//! The two-phase commit coordinator: an entity that stores the decision of a cross-shard
//! transaction.
//!
//! The coordinator is a register. The transaction's driver asks it to commit once all participants
//! are prepared. A prepared participant that receives no decision asks it for one; an undecided
//! attempt is then recorded as aborted, so that it can never commit. No decision is revealed before
//! it is in the journal.
//!
//! The coordinator's key is derived from the transaction's request id and entities, so a retry
//! finds the result of an earlier attempt. At most one attempt per key commits. Transactions
//! without a request id use [`shared`] coordinators instead, once every member supports those.

pub(crate) mod shared;

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use duractor_journal::{EntityId, Seq, Timestamp};
use serde::{Deserialize, Serialize};

use self::shared::{Close, Ledger, Open, is_shared};
use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle},
        error::AskError,
        event_sourced::EventSourced,
        settings::EntitySettings,
        txn::TxId,
    },
};

/// The entity kind of coordinators.
pub(crate) const COORDINATOR: &str = "duractor.transaction";

/// The kind that replaces an erased participant.
pub(crate) const REDACTED: &str = "duractor.redacted";
/// The maximum number of aborted attempts remembered per key. Once it is reached, no attempt
/// commits.
const MAX_ABORTED: usize = 1024;
/// The idle timeout. A transaction's own coordinator is rarely used again. A shorter timeout would
/// make nodes sweep for idle entities of all kinds more often.
const IDLE: Duration = Duration::from_secs(4);
/// The number of events between the snapshots of a shared coordinator.
const SNAPSHOT_EVERY: u64 = 512;
/// The mailbox capacity. A shared coordinator serves a whole shard.
const MAILBOX: usize = 16_384;

pub(crate) struct Coordinator;

/// Returns the coordinator for all attempts of the transaction with this id.
///
/// # Errors
///
/// Returns an error if `id` is not a valid entity key.
pub(crate) fn coordinator(id: &str) -> Result<EntityId, AskError> {
    let key = id.split_once(TxId::SEPARATOR).map_or(id, |(key, _)| key);
    EntityId::new(COORDINATOR, key).map_err(|error| AskError::unencodable(COORDINATOR, error))
}

/// A participant and the number under which it was prepared. Stored, so the field order must not
/// change.
pub(crate) type Prepared = (EntityId, u64);

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum Decided {
    /// The attempt is committed, with these participants and the replies to their commands. The
    /// digests of those commands may follow the replies.
    #[event(name = "committed")]
    Committed { attempt: u64, parts: Vec<Prepared>, replies: Vec<Bytes> },
    /// The attempt will never commit.
    #[event(name = "aborted")]
    Aborted { attempt: u64 },
    /// A shared coordinator has committed the attempt.
    #[event(name = "opened")]
    Opened { tx: TxId, parts: Vec<Prepared>, at: Timestamp },
    /// Every participant has written the commit.
    #[event(name = "closed")]
    Closed { tx: TxId },
    /// No further attempt with this or a lower number will commit.
    #[event(name = "fenced")]
    Fenced { attempt: u64 },
    /// Open commits up to this attempt number were handed to another driver.
    #[event(name = "swept")]
    Swept { attempt: u64, at: Timestamp },
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Decisions {
    committed: Committed,
    aborted: BTreeSet<u64>,
}

/// What a coordinator has committed. Earlier releases store the first two variants as an `Option`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
enum Committed {
    #[default]
    None,
    /// The attempt number, the participants and their replies.
    One(u64, Vec<Prepared>, Vec<Bytes>),
    Shared(Ledger),
}

/// Requests the commit decision once all participants are prepared.
#[derive(Debug, Clone, Command)]
#[command(reply = Verdict, name = "commit")]
pub(crate) struct Commit {
    pub(crate) attempt: u64,
    pub(crate) parts: Vec<Prepared>,
    pub(crate) replies: Vec<Bytes>,
}

/// The coordinator's decision. Add new variants at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Verdict {
    /// This attempt is committed.
    Committed,
    /// Another attempt committed with these replies. This attempt is aborted.
    Another(Vec<Bytes>),
    /// This attempt is aborted.
    Aborted,
}

/// Asks, on behalf of a prepared participant, whether the attempt committed. An undecided attempt
/// is aborted permanently.
#[derive(Debug, Clone, Command)]
#[command(reply = bool, name = "resolve")]
pub(crate) struct Resolve {
    pub(crate) attempt: u64,
    pub(crate) entity: EntityId,
    pub(crate) number: u64,
}

/// Requests the replies of the committed attempt, if there is one.
#[derive(Debug, Clone, Command)]
#[command(reply = Option<Vec<Bytes>>, name = "look")]
pub(crate) struct Inspect {}

/// Forgets the names and replies of erased participants.
#[derive(Debug, Clone, Command)]
#[command(reply = (), name = "redact")]
pub(crate) struct Redact {
    pub(crate) erased: Vec<EntityId>,
}

fn nobody() -> EntityId {
    EntityId::new(REDACTED, "-").expect("the id is valid")
}

impl Decisions {
    /// Returns the participants that the state names. An erased one may have the kind
    /// [`REDACTED`].
    pub(crate) fn participants(&self) -> impl Iterator<Item = &EntityId> {
        self.commits().map(|(entity, _)| entity)
    }

    /// Returns the committed preparations. A shared coordinator omits those that were written.
    pub(crate) fn commits(&self) -> impl Iterator<Item = &Prepared> {
        let own = self.one().into_iter().flat_map(|(_, parts, _)| parts);
        own.chain(self.ledger().parts())
    }

    /// Returns the state that follows a [`Redact`].
    pub(crate) fn without(&self, erased: &[EntityId]) -> Self {
        let mut state = self.clone();
        self.redaction(erased).iter().for_each(|event| Coordinator::apply(&mut state, event));
        state
    }

    /// Returns a state without decisions of any use. It names a redacted participant, so that an
    /// erasure repeats an interrupted trim.
    pub(crate) fn redacted() -> Self {
        let committed = Committed::One(0, vec![(nobody(), 0)], vec![Bytes::new()]);
        Self { committed, ..Self::default() }
    }

    fn redaction(&self, erased: &[EntityId]) -> Vec<Decided> {
        let Some((attempt, parts, replies)) = self.one() else {
            return self.ledger().redact(erased);
        };
        let (mut parts, mut replies) = (parts.clone(), replies.clone());
        replies.truncate(parts.len());
        for ((entity, _), reply) in parts.iter_mut().zip(&mut replies) {
            if erased.contains(entity) {
                (*entity, *reply) = (nobody(), Bytes::new());
            }
        }
        vec![Decided::Committed { attempt, parts, replies }]
    }

    /// Returns the committed attempt of a transaction's own coordinator.
    fn one(&self) -> Option<(u64, &Vec<Prepared>, &Vec<Bytes>)> {
        let Committed::One(attempt, parts, replies) = &self.committed else { return None };
        Some((*attempt, parts, replies))
    }
}

impl EventSourced for Coordinator {
    const KIND: &'static str = COORDINATOR;
    type State = Decisions;
    type Event = Decided;
    type Commands = (Commit, Resolve, Inspect, Redact, Open, Close);

    fn apply(state: &mut Decisions, event: &Decided) {
        match event {
            Decided::Committed { attempt, parts, replies } => {
                state.committed = Committed::One(*attempt, parts.clone(), replies.clone());
            }
            Decided::Aborted { attempt } => {
                state.aborted.insert(*attempt);
            }
            shared => state.apply_shared(shared),
        }
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().idle_timeout(IDLE).mailbox(MAILBOX).delete_events(true)
    }

    fn wants_snapshot(&self, state: &Decisions, _: &Decided, revision: Seq) -> bool {
        matches!(state.committed, Committed::Shared(_)) && revision.0.is_multiple_of(SNAPSHOT_EVERY)
    }
}

impl Handle<Commit> for Coordinator {
    fn handle(&self, state: &Decisions, commit: Commit, _: &Context) -> Effect<Self, Verdict> {
        match state.one() {
            Some((attempt, ..)) if attempt == commit.attempt => {
                return Effect::reply(Verdict::Committed);
            }
            Some((.., replies)) => return Effect::reply(Verdict::Another(replies.clone())),
            None => {}
        }
        if state.aborted.contains(&commit.attempt) || state.aborted.len() >= MAX_ABORTED {
            return Effect::reply(Verdict::Aborted);
        }
        let Commit { attempt, mut parts, replies } = commit;
        if planted!(CoordinatorForgets) {
            parts.pop();
        }
        Effect::persist(Decided::Committed { attempt, parts, replies })
            .reply_with(Verdict::Committed)
    }
}

impl Handle<Resolve> for Coordinator {
    fn handle(&self, state: &Decisions, resolve: Resolve, cx: &Context) -> Effect<Self, bool> {
        if is_shared(cx.id()) {
            return state.ledger().resolve(resolve);
        }
        let Resolve { attempt, entity, number } = resolve;
        match state.one() {
            Some((committed, parts, _)) if committed == attempt => {
                // A different number belongs to a late prepare, whose command has already been
                // executed.
                return Effect::reply(parts.contains(&(entity, number)));
            }
            Some(_) => return Effect::reply(false),
            None => {}
        }
        if state.aborted.contains(&attempt) || state.aborted.len() >= MAX_ABORTED {
            return Effect::reply(false);
        }
        Effect::persist(Decided::Aborted { attempt }).reply_with(false)
    }
}

impl Handle<Redact> for Coordinator {
    fn handle(&self, state: &Decisions, redact: Redact, _: &Context) -> Effect<Self, ()> {
        Effect::persist_all(state.redaction(&redact.erased)).reply_with(())
    }
}

impl Handle<Inspect> for Coordinator {
    fn handle(
        &self,
        state: &Decisions,
        _: Inspect,
        _: &Context,
    ) -> Effect<Self, Option<Vec<Bytes>>> {
        Effect::reply(state.one().map(|(.., replies)| replies.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        codec::command::encode_reply,
        golden,
        schema::{golden_command, golden_state},
    };

    #[test]
    fn stored_format_is_stable() {
        let entity = EntityId::new("account", "1").unwrap();
        let replies = vec![Bytes::from_static(b"r")];
        let (parts, tx, at) = (vec![(entity, 3)], tx(), Timestamp(9));
        let committed = [Decided::Committed { attempt: 7, parts: parts.clone(), replies }];
        let aborted = [Decided::Aborted { attempt: 7 }];
        let opened = [Decided::Opened { tx: tx.clone(), parts, at }];
        let fenced = [Decided::Fenced { attempt: 6 }];
        let swept = [Decided::Swept { attempt: 5, at }];
        golden::<Decided>(&[
            (&committed, "committed", 1, "0701076163636f756e74013103010172"),
            (&aborted, "aborted", 1, "07"),
            (&opened, "opened", 1, "0901076163636f756e74013103017407"),
            (&[Decided::Closed { tx }], "closed", 1, "017407"),
            (&fenced, "fenced", 1, "06"),
            (&swept, "swept", 1, "0905"),
        ]);
        for (events, bytes) in [
            (&aborted[..], "000107"),
            (&committed[..], "010701076163636f756e7401310301017200"),
            (&[opened, fenced, swept].concat()[..], "020107017401076163636f756e740131030906050900"),
        ] {
            let mut state = Decisions::default();
            events.iter().for_each(|event| Coordinator::apply(&mut state, event));
            golden_state(&Coordinator, &[(&state, 1, bytes)]);
        }
    }

    fn tx() -> TxId {
        TxId { id: "t".into(), attempt: 7 }
    }

    #[test]
    fn messages_of_shared_coordinators_are_stable() {
        let parts = vec![(EntityId::new("k", "1").unwrap(), 3)];
        golden_command(&[(&Open { tx: tx(), parts: parts.clone() }, 1, "open:01016b013103017407")]);
        golden_command(&[(&Close { tx: tx() }, 1, "close:017407")]);
        let refusal = Err(shared::Refusal { floor: 7, may_be_swept: true });
        assert_eq!(encode_reply::<Open>(&refusal).unwrap(), &b"\x04open\x01\x01\x07\x01"[..]);
        let overdue = encode_reply::<Close>(&vec![(tx(), parts)]).unwrap();
        assert_eq!(overdue, &b"\x05close\x01\x01\x01t\x07\x01\x01k\x011\x03"[..]);
    }
}
