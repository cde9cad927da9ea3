//! The entity at which sessions renew their leases, one per shard.
//!
//! It stores no events and passes each request to the [`LeaseManager`] of the node that runs it.
//! Like every entity reply, the reply to a renewal is sent only after the journal confirms that the
//! node still owned the shard after the request arrived. A deposed owner therefore never
//! acknowledges a renewal.
//!
//! A session has one lease per initial shard, and renews it in every shard with that root. A split
//! therefore moves locks without their holders having to notice.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, InvalidId, ShardId, ShardMap};
use serde::{Deserialize, Serialize};

use super::{
    ids::SessionId,
    lease::{MAX_TTL, Renewal, Renewed, Wait},
    lease_manager::LeaseManager,
    permits::Waits,
};
use crate::{
    Command, Context, Effect, EntitySettings, Event, EventSourced, Handle,
    runtime::wakeups::depth_prefix,
};

const KIND: &str = "duractor.leases";

/// The lease renewal entity.
pub(crate) struct Leases {
    pub(super) lease_manager: Arc<LeaseManager>,
}

impl Leases {
    /// Returns the key of a shard's lease entity: the first that hashes to the shard. Every split of
    /// the shard changes it.
    pub(crate) fn key(shard: ShardId, map: &ShardMap) -> Result<String, InvalidId> {
        let mut number = 0_u32;
        loop {
            let key = format!("{}{number}", depth_prefix(map, shard));
            if map.of(&EntityId::new(KIND, &key)?) == shard {
                return Ok(key);
            }
            number += 1;
        }
    }
}

/// A placeholder event that is never written.
#[derive(Debug, Event)]
#[event(name = "Nothing")]
pub(crate) struct Nothing {}

/// Renews or starts a session's lease.
#[derive(Debug, Clone, Command)]
#[command(name = "Renew", reply = LeaseStatus)]
pub(crate) struct Renew {
    pub(crate) session: u128,
    pub(crate) era: u32,
    pub(crate) ttl_ms: u64,
    pub(crate) next: u64,
    pub(crate) wanted: Vec<u64>,
    pub(crate) waits: Vec<Waits>,
}

/// The reply to a renewal. Add new variants at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum LeaseStatus {
    Renewed,
    Over,
    TooManySessions,
    /// The shard was split, and the session does not know that yet.
    Split,
}

/// Ends a session and frees everything that it holds.
#[derive(Debug, Clone, Command)]
#[command(name = "End", reply = ())]
pub(crate) struct End {
    pub(crate) session: u128,
}

impl EventSourced for Leases {
    const KIND: &'static str = KIND;
    type State = ();
    type Event = Nothing;
    type Commands = (Renew, End);

    fn apply((): &mut (), _: &Nothing) {}

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().dedup_count(0).mailbox(16_384)
    }
}

impl Handle<Renew> for Leases {
    fn handle(&self, (): &(), renew: Renew, cx: &Context) -> Effect<Self, LeaseStatus> {
        if self.lease_manager.is_outdated(cx.id()) {
            return Effect::reply(LeaseStatus::Split);
        }
        if planted!(RenewalForgotten) {
            return Effect::reply(LeaseStatus::Renewed);
        }
        let Renew { session, era, ttl_ms, next, wanted, waits } = renew;
        let wait = |(kind, key, ticket, since_ms): Waits| {
            let entity = EntityId::from_stored(&kind, &key).ok()?;
            Some(Wait { entity, ticket, since_ms })
        };
        let renewal = Renewal {
            session: SessionId(session),
            era,
            ttl: Duration::from_millis(ttl_ms).min(MAX_TTL),
            next,
            wanted: wanted.into_iter().collect(),
            waits: waits.into_iter().filter_map(wait).collect(),
        };
        let renewed = self.lease_manager.with(cx.id(), |table, now| table.renew(now, renewal));
        Effect::reply(match renewed {
            Some(Renewed::Yes) => LeaseStatus::Renewed,
            Some(Renewed::Full) => LeaseStatus::TooManySessions,
            // Without a lease table this node does not own the shard, so the reply is never sent.
            Some(Renewed::Over) | None => LeaseStatus::Over,
        })
    }
}

impl Handle<End> for Leases {
    fn handle(&self, (): &(), end: End, cx: &Context) -> Effect<Self, ()> {
        self.lease_manager.with(cx.id(), |table, now| table.end(now, SessionId(end.session)));
        Effect::reply(())
    }
}
