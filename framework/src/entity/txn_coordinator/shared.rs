//! Shared coordinators, which decide the transactions that have no request id.
//!
//! Nothing asks about such a transaction once its participants have the decision, but a journal
//! never forgets an entity. These transactions therefore share about one coordinator per shard,
//! whose state follows the live work:
//!
//! - A commit stays *open* until every participant has written it. The driver reports that. If it
//!   fails to, a periodic *sweep* hands the commit to the driver of a later transaction.
//! - Aborts are not stored one by one. The *floor* rises to the attempt number of each, and no
//!   attempt at or below the floor can still commit.
//!
//! Any attempt numbers are safe. Drivers use the time, so that the floor stops only old attempts.

use std::collections::BTreeMap;

use duractor_journal::{EntityId, ShardId, ShardMap, Timestamp};
use serde::{Deserialize, Serialize};

use super::{COORDINATOR, Committed, Coordinator, Decided, Decisions, Prepared, Resolve};
use crate::{
    Command,
    entity::{
        context::Context,
        effect::{Effect, Handle},
        txn::TxId,
    },
};

const PREFIX: &str = "shared-";
/// The time between sweeps, and the age at which a sweep hands out an open commit.
const SWEEP_MS: u64 = 60_000;
/// The most commits that one sweep hands out.
const MAX_SWEPT: usize = 1024;

/// Returns the id of a transaction whose coordinator is on `shard`. Each `generation` has other
/// coordinators.
pub(crate) fn shared_id(map: &ShardMap, shard: ShardId, generation: u64, random: u64) -> String {
    let mut keys = (0_u64..).map(|n| format!("{PREFIX}{generation}-{n}"));
    let is_there =
        |key: &String| EntityId::new(COORDINATOR, key).is_ok_and(|id| map.of(&id) == shard);
    format!("{}{}{random:016x}", keys.find(is_there).unwrap_or_default(), TxId::SEPARATOR)
}

/// Returns whether a coordinator is shared. Of the other keys, only those with a `/` can have the
/// same prefix.
pub(crate) fn is_shared(coordinator: &EntityId) -> bool {
    coordinator.key().starts_with(PREFIX) && !coordinator.key().contains('/')
}

/// The state of a shared coordinator. Stored, so the field order must not change.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(super) struct Ledger {
    /// The participants and the time of each open commit, by attempt number and id.
    open: BTreeMap<(u64, String), (Vec<Prepared>, Timestamp)>,
    floor: u64,
    /// The highest attempt number that a sweep has handed out.
    swept: u64,
    swept_at: Timestamp,
}

/// A commit that some participants may not have.
pub(crate) type OpenCommit = (TxId, Vec<Prepared>);

/// Requests the commit decision once all participants are prepared.
#[derive(Debug, Clone, Command)]
#[command(reply = Result<(), Refusal>, name = "open")]
pub(crate) struct Open {
    pub(crate) tx: TxId,
    pub(crate) parts: Vec<Prepared>,
}

/// The reply to an attempt that cannot commit any more.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Refusal {
    /// The number that the next attempt must exceed.
    pub(crate) floor: u64,
    /// Whether an earlier copy of the request may have committed, and been closed after a sweep.
    pub(crate) may_be_swept: bool,
}

/// Reports that every participant has written a commit. The reply has the commits that the caller
/// should complete too.
#[derive(Debug, Clone, Command)]
#[command(reply = Vec<OpenCommit>, name = "close")]
pub(crate) struct Close {
    pub(crate) tx: TxId,
}

fn key(tx: &TxId) -> (u64, String) {
    (tx.attempt, tx.id.clone())
}

fn tx((attempt, id): &(u64, String)) -> TxId {
    TxId { id: id.clone(), attempt: *attempt }
}

impl Decisions {
    pub(super) fn ledger(&self) -> &Ledger {
        static EMPTY: Ledger =
            Ledger { open: BTreeMap::new(), floor: 0, swept: 0, swept_at: Timestamp(0) };
        if let Committed::Shared(ledger) = &self.committed { ledger } else { &EMPTY }
    }

    /// Applies an event of a shared coordinator.
    pub(super) fn apply_shared(&mut self, event: &Decided) {
        let Committed::Shared(ledger) = &mut self.committed else {
            // An earlier release may have run this entity first, and aborted attempts.
            let floor = self.aborted.pop_last().unwrap_or(0);
            self.committed = Committed::Shared(Ledger { floor, ..Ledger::default() });
            return self.apply_shared(event);
        };
        match event {
            Decided::Opened { tx, parts, at } => {
                ledger.open.insert(key(tx), (parts.clone(), *at));
            }
            Decided::Closed { tx } => drop(ledger.open.remove(&key(tx))),
            Decided::Fenced { attempt } => ledger.floor = ledger.floor.max(*attempt),
            Decided::Swept { attempt, at } => {
                (ledger.swept, ledger.swept_at) = (ledger.swept.max(*attempt), *at);
            }
            Decided::Committed { .. } | Decided::Aborted { .. } => {}
        }
    }
}

impl Ledger {
    pub(super) fn parts(&self) -> impl Iterator<Item = &Prepared> {
        self.open.values().flat_map(|(parts, _)| parts)
    }

    /// Tells a prepared participant whether it committed. If not, the attempt never will.
    pub(super) fn resolve(&self, resolve: Resolve) -> Effect<Coordinator, bool> {
        let Resolve { attempt, entity, number } = resolve;
        // Transactions may share an attempt number, but never a preparation.
        let prepared = (entity, number);
        let later = self.open.range((attempt, String::new())..);
        let mut same = later.take_while(|((other, _), _)| *other == attempt);
        if same.any(|(_, (parts, _))| parts.contains(&prepared)) {
            return Effect::reply(true);
        }
        if attempt <= self.floor {
            return Effect::reply(false);
        }
        Effect::persist(Decided::Fenced { attempt }).reply_with(false)
    }

    /// Returns the events that remove erased participants from the open commits.
    pub(super) fn redact(&self, erased: &[EntityId]) -> Vec<Decided> {
        let redacted = self.open.iter().filter_map(|(key, (all, at))| {
            let parts: Vec<_> = all.iter().filter(|it| !erased.contains(&it.0)).cloned().collect();
            (parts.len() < all.len()).then(|| Decided::Opened { tx: tx(key), parts, at: *at })
        });
        redacted.collect()
    }
}

impl Handle<Open> for Coordinator {
    fn handle(
        &self,
        state: &Decisions,
        Open { tx, parts }: Open,
        cx: &Context,
    ) -> Effect<Self, Result<(), Refusal>> {
        let ledger = state.ledger();
        if ledger.open.contains_key(&key(&tx)) {
            return Effect::reply(Ok(()));
        }
        let floor = ledger.floor.max(state.aborted.last().copied().unwrap_or(0));
        if tx.attempt <= floor {
            return Effect::reply(Err(Refusal { floor, may_be_swept: tx.attempt <= ledger.swept }));
        }
        Effect::persist(Decided::Opened { tx, parts, at: cx.now() }).reply_with(Ok(()))
    }
}

impl Handle<Close> for Coordinator {
    fn handle(
        &self,
        state: &Decisions,
        close: Close,
        cx: &Context,
    ) -> Effect<Self, Vec<OpenCommit>> {
        let (ledger, closed) = (state.ledger(), key(&close.tx));
        if !ledger.open.contains_key(&closed) {
            return Effect::reply(Vec::new());
        }
        let mut events = vec![Decided::Closed { tx: close.tx }];
        let mut overdue = Vec::new();
        // The clock may have been set back.
        let is_old = |at: Timestamp| at.0.abs_diff(cx.now().0) >= SWEEP_MS;
        if is_old(ledger.swept_at) {
            let old = ledger.open.iter().filter(|(key, (_, at))| **key != closed && is_old(*at));
            overdue.extend(old.take(MAX_SWEPT).map(|(key, (parts, _))| (tx(key), parts.clone())));
            let attempt = overdue.last().map_or(0, |(tx, _)| tx.attempt);
            events.push(Decided::Swept { attempt, at: cx.now() });
        }
        Effect::persist_all(events).reply_with(overdue)
    }
}
