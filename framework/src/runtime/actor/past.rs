//! Recovery of an entity's earlier state, without starting the entity or writing anything.
//!
//! This is not a lifecycle phase. It uses [`snapshot`](super::snapshot) and
//! [`replay`](super::replay) as recovery does.

use std::sync::Arc;

use duractor_journal::{EntityId, Head, ReplayRange, Seq, Timestamp};
use duractor_snapshot::Criteria;
use futures_util::{FutureExt, TryStreamExt};
use serde::{Deserialize, Serialize};

use super::{Halt, detached, permit, replay, replica_state::rejection, snapshot};
use crate::{
    entity::{
        error::AskError,
        state_machine::StateMachine,
        system_state::{deletion::is_marker, is_reserved},
    },
    runtime::{
        history::skip_earlier_lives,
        mailbox::{EntityRegistry, Mailbox},
        watchdog::Activity,
    },
};

/// A point in an entity's history. A [`Seq`] and a [`Timestamp`] convert into it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum AsOf {
    /// Just after the event with this sequence number.
    Seq(Seq),
    /// Just before the first event with a later timestamp.
    Time(Timestamp),
}

impl From<Seq> for AsOf {
    fn from(seq: Seq) -> Self {
        Self::Seq(seq)
    }
}

impl From<Timestamp> for AsOf {
    fn from(time: Timestamp) -> Self {
        Self::Time(time)
    }
}

/// The reason why the stored data does not produce a state.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum NoState {
    /// The events up to this one are deleted.
    Deleted(Seq),
    Unreadable(String),
}

type Past = Result<Box<StateMachine>, NoState>;

/// Recovers an entity's state at a point from this node's replica. Its system state is incomplete.
pub(crate) async fn recover(
    kind: &Arc<EntityRegistry>,
    id: &EntityId,
    point: AsOf,
) -> Result<Past, AskError> {
    let mailbox = &Mailbox::new(id, kind);
    let _permit = permit::acquire(mailbox).await.map_err(|halt| rejection(mailbox, halt))?;
    let head = kind.shared.journal.head(id).await.map_err(AskError::journal)?;
    if head == Head::ERASED {
        return Err(AskError::Erased { entity: id.clone() });
    }
    let target = match point {
        AsOf::Seq(seq) => Some(seq.min(head.last_seq)),
        AsOf::Time(time) => revision_at(mailbox, time, head).await?,
    };
    let Some(target) = target else { return Ok(Err(NoState::Deleted(head.deleted_to))) };
    if Seq::ZERO < target && target < head.last_seq {
        let start = skip_earlier_lives(&kind.shared, id, target).await?;
        if start > target {
            return Ok(Err(NoState::Deleted(Seq(start.0 - 1))));
        }
    }
    let (base, unread) = snapshot::load_up_to(mailbox, target).await;
    let past = replay_to(mailbox, base, target).await?;
    let Err(NoState::Deleted(to)) = past else { return Ok(past) };
    let to = to.max(head.deleted_to);
    match detached::fetch(mailbox, to).await {
        Some(base) if base.seq() <= target => replay_to(mailbox, base, target).await,
        _ if unread => Err(rejection(mailbox, Halt::Retry("cannot read its snapshots".into()))),
        _ => Ok(Err(NoState::Deleted(to))),
    }
}

/// How much older than its events a snapshot is assumed to be at most. Earlier releases gave it the
/// time of the owner's clock, which may have been slow.
const MAX_SNAPSHOT_SKEW_MS: u64 = 60 * 60 * 1000;

/// Returns the entity's revision at a time, or `None` if only deleted events could tell.
async fn revision_at(
    mailbox: &Mailbox,
    time: Timestamp,
    Head { last_seq: newest, deleted_to }: Head,
) -> Result<Option<Seq>, AskError> {
    let shared = &mailbox.kind.shared;
    let find = |criteria: Criteria| {
        shared.snapshots.load(&mailbox.id, criteria).map(|found| Some(found.ok()??.seq))
    };
    let long_before = Timestamp(time.0.saturating_sub(MAX_SNAPSHOT_SKEW_MS));
    let earlier = find(Criteria::up_to(newest).taken_until(long_before)).await;
    let mut last = earlier.unwrap_or(Seq::ZERO);
    // Only snapshots can tell how late the deleted events were.
    if deleted_to > last {
        if find(Criteria::between(deleted_to, newest).taken_until(time)).await.is_some() {
            last = deleted_to;
        } else if find(Criteria::at(deleted_to)).await.is_some() {
            return Ok(None);
        }
    }
    let mut chunks = shared.journal.replay(&mailbox.id, ReplayRange::from(last.next()));
    while let Some(records) = chunks.try_next().await.map_err(AskError::journal)? {
        for record in records {
            if record.timestamp > time {
                return Ok((record.seq == last.next()).then_some(last));
            }
            last = record.seq;
        }
    }
    Ok((last >= newest).then_some(last))
}

/// Replays the events up to `to`. A deletion or a whole state makes up for earlier events that are
/// missing or unreadable.
pub(super) async fn replay_to(
    mailbox: &Mailbox,
    mut core: Box<StateMachine>,
    to: Seq,
) -> Result<Past, AskError> {
    if core.seq() == to {
        return Ok(Ok(core));
    }
    let rules = &mailbox.kind.rules;
    let mut problem = None;
    let range = ReplayRange { to, ..ReplayRange::from(core.seq().next()) };
    let mut chunks = mailbox.kind.shared.journal.replay(&mailbox.id, range);
    while let Some(records) = chunks.try_next().await.map_err(AskError::journal)? {
        let _watched = mailbox.watched(Activity::Recovery);
        for record in records {
            let seq = record.seq;
            if seq != core.seq().next() {
                let gone = Seq(seq.0 - 1);
                let state = rules.entity.default_state();
                *core = StateMachine::new(mailbox.id.clone(), state, gone, Default::default());
                problem = Some(NoState::Deleted(gone));
            }
            let is_applied = match is_reserved(&record.event.name) {
                true => is_marker(&record.event.name),
                false => problem.is_none() || rules.entity.is_whole_state(),
            };
            if is_applied {
                problem = match replay::take(&mut core, record, rules) {
                    Ok(()) => None,
                    Err(Halt::Quarantine(reason)) => Some(NoState::Unreadable(reason)),
                    Err(halt) => return Err(rejection(mailbox, halt)),
                };
            }
            core.skip(seq);
        }
    }
    let problem = problem.or((core.seq() < to).then_some(NoState::Deleted(to)));
    Ok(problem.map_or(Ok(core), Err))
}
