//! Lanes, which group the calls that wait for a turn, and the order in which they get one.

use std::{cmp::Reverse, collections::BTreeMap};

use duractor_journal::{EntityId, Tenant};
use serde::{Deserialize, Serialize};

use crate::entity::call_options::{Key, Place, hash};

/// The number of recent turns whose tenants a [`Rota`] remembers.
const REMEMBERED_TURNS: u64 = 4_096;

/// The calls that get their turns in the order of their arrival. Nodes exchange this type, so its
/// fields must stay in this order.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Lane {
    pub(super) tenant: Tenant,
    pub(super) priority: Reverse<i8>,
    /// The hash of the key, or 0 if the activity has no limit for keys.
    pub(super) key: u64,
}

impl Lane {
    pub(super) fn of(entity: &EntityId, place: Place, has_keys: bool) -> Self {
        let tenant = Tenant::of(entity);
        let key = match place.key {
            _ if !has_keys => 0,
            Some(Key::InTenant(key)) => key ^ hash(tenant.as_str()),
            Some(Key::Shared(key)) => key,
            None => entity.hash64(),
        };
        Self { tenant, priority: Reverse(place.priority.unwrap_or_default()), key }
    }
}

/// The latest turn of each tenant. Tenants are served in round-robin order.
#[derive(Default)]
pub(super) struct Rota {
    latest: BTreeMap<Tenant, u64>,
    turns: u64,
}

impl Rota {
    /// Returns a value that is lowest for the lane whose turn it is.
    pub(super) fn rank(&self, lane: &Lane) -> (u64, Reverse<i8>) {
        (self.latest.get(&lane.tenant).copied().unwrap_or_default(), lane.priority)
    }

    pub(super) fn served(&mut self, lane: &Lane) {
        self.turns += 1;
        self.latest.insert(lane.tenant.clone(), self.turns);
        if self.turns.is_multiple_of(REMEMBERED_TURNS) {
            self.latest.retain(|_, turn| *turn + REMEMBERED_TURNS > self.turns);
        }
    }
}
