//! The two-phase commit coordinator: an entity that stores the decision of a cross-shard
//! transaction.
//!
//! The coordinator is a register. The transaction's driver asks it to commit once all participants
//! are prepared. A prepared participant that receives no decision asks it for one; an undecided
//! attempt is then recorded as aborted, so that it can never commit. No decision is revealed before
//! it is in the journal.
//!
//! The coordinator's key is derived from the transaction's request id and entities, so a retry
//! finds the result of an earlier attempt. At most one attempt per key commits.

use std::{collections::BTreeSet, time::Duration};

use bytes::Bytes;
use duractor_journal::EntityId;
use serde::{Deserialize, Serialize};

use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle},
        error::AskError,
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
};

/// The entity kind of coordinators.
pub(crate) const COORDINATOR: &str = "duractor.transaction";

/// The kind that replaces an erased participant.
pub(crate) const REDACTED: &str = "duractor.redacted";
/// The maximum number of aborted attempts remembered per key. Once it is reached, no attempt
/// commits.
const MAX_ABORTED: usize = 1024;
/// The idle timeout. Each transaction has its own coordinator, which is rarely used again. A
/// shorter timeout would make nodes sweep for idle entities of all kinds more often.
const IDLE: Duration = Duration::from_secs(4);

pub(crate) struct Coordinator;

/// Returns the coordinator for all attempts of the transaction with this id.
///
/// # Errors
///
/// Returns an error if `id` is not a valid entity key.
pub(crate) fn coordinator(id: &str) -> Result<EntityId, AskError> {
    EntityId::new(COORDINATOR, id).map_err(|error| AskError::unencodable(COORDINATOR, error))
}

/// A participant and the number under which it was prepared. Stored, so the field order must not
/// change.
pub(crate) type Prepared = (EntityId, u64);

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum Decided {
    /// The attempt is committed, with these participants and the replies to their commands.
    #[event(name = "committed")]
    Committed { attempt: u64, parts: Vec<Prepared>, replies: Vec<Bytes> },
    /// The attempt will never commit.
    #[event(name = "aborted")]
    Aborted { attempt: u64 },
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Decisions {
    committed: Option<(u64, Vec<Prepared>, Vec<Bytes>)>,
    aborted: BTreeSet<u64>,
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

/// Forgets the names and replies of erased participants. Needs cluster level 4.
#[derive(Debug, Clone, Command)]
#[command(reply = (), name = "redact")]
pub(crate) struct Redact {
    pub(crate) erased: Vec<EntityId>,
}

impl Decisions {
    /// Returns the participants of the committed attempt. An erased one has the kind [`REDACTED`].
    pub(crate) fn participants(&self) -> impl Iterator<Item = &EntityId> {
        self.committed.iter().flat_map(|(_, parts, _)| parts).map(|(entity, _)| entity)
    }
}

impl EventSourced for Coordinator {
    const KIND: &'static str = COORDINATOR;
    type State = Decisions;
    type Event = Decided;
    type Commands = (Commit, Resolve, Inspect, Redact);

    fn apply(state: &mut Decisions, event: &Decided) {
        match event {
            Decided::Committed { attempt, parts, replies } => {
                state.committed = Some((*attempt, parts.clone(), replies.clone()));
            }
            Decided::Aborted { attempt } => {
                state.aborted.insert(*attempt);
            }
        }
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().idle_timeout(IDLE)
    }
}

impl Handle<Commit> for Coordinator {
    fn handle(&self, state: &Decisions, commit: Commit, _: &Context) -> Effect<Self, Verdict> {
        match &state.committed {
            Some((attempt, ..)) if *attempt == commit.attempt => {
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
    fn handle(&self, state: &Decisions, resolve: Resolve, _: &Context) -> Effect<Self, bool> {
        let Resolve { attempt, entity, number } = resolve;
        match &state.committed {
            Some((committed, parts, _)) if *committed == attempt => {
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
        let (Some((attempt, mut parts, mut replies)), Ok(nobody)) =
            (state.committed.clone(), EntityId::new(REDACTED, "-"))
        else {
            return Effect::reply(());
        };
        for ((entity, _), reply) in parts.iter_mut().zip(&mut replies) {
            if redact.erased.contains(entity) {
                (*entity, *reply) = (nobody.clone(), Bytes::new());
            }
        }
        Effect::persist(Decided::Committed { attempt, parts, replies }).reply_with(())
    }
}

impl Handle<Inspect> for Coordinator {
    fn handle(
        &self,
        state: &Decisions,
        _: Inspect,
        _: &Context,
    ) -> Effect<Self, Option<Vec<Bytes>>> {
        Effect::reply(state.committed.as_ref().map(|(.., replies)| replies.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::golden;

    #[test]
    fn stored_format_is_stable() {
        let entity = EntityId::new("account", "1").unwrap();
        let replies = vec![Bytes::from_static(b"r")];
        let committed = Decided::Committed { attempt: 7, parts: vec![(entity, 3)], replies };
        golden::<Decided>(&[
            (&[committed], "committed", 1, "0701076163636f756e74013103010172"),
            (&[Decided::Aborted { attempt: 7 }], "aborted", 1, "07"),
        ]);
    }
}
