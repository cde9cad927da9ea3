//! The part of a store's handle that does not depend on the type of its values.

use std::{sync::Arc, time::Duration};

use duractor_journal::{EntityId, InvalidId, Tenant};

use super::{
    backend::{Backend, Target},
    cache::{Cache, table::Writing},
    commands::{Found, Get},
    error::StoreError,
};
use crate::{
    codec::{command::decode_reply, declare::CommandLayout},
    entity::{error::AskError, system_state::Call},
    runtime::stale_read::StaleRead,
};

#[derive(Clone)]
pub(super) struct Scope {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) kind: &'static str,
    pub(super) tenant: Tenant,
    /// The command that carries a value. Its version is the value's schema version.
    pub(super) write: CommandLayout,
    pub(super) timeout: Duration,
    pub(super) cache: Option<Arc<Cache>>,
    /// Whether reads use the stored state, which a standby has too.
    pub(super) is_stale: bool,
}

impl Scope {
    pub(super) fn entity(&self, key: &str) -> Result<EntityId, InvalidId> {
        self.tenant.entity_id(self.kind, key)
    }

    pub(super) fn target<'a>(&'a self, entity: &'a EntityId) -> Target<'a> {
        let shape = Some((self.kind, self.write));
        Target { backend: &*self.backend, entity, timeout: self.timeout, shape }
    }

    /// Reads a key from its owner.
    pub(super) async fn find(
        &self,
        entity: &EntityId,
        with_value: bool,
    ) -> Result<Found, StoreError> {
        self.backend.admit(entity)?;
        match self.get(entity, &Get { with_value }).await {
            Err(AskError::Erased { .. }) => Ok(Found { revision: u64::MAX, value: None }),
            found => Ok(found.map_err(|it| it.into_read(self.backend.source().map().of(entity)))?),
        }
    }

    async fn get(&self, entity: &EntityId, get: &Get) -> Result<Found, AskError> {
        let target = self.target(entity);
        if !self.is_stale {
            return target.ask(get).await;
        }
        let call = Call::of(get).map_err(AskError::Codec)?;
        let (_, reply) = target.ask(&StaleRead { call }).await?;
        decode_reply::<Get>(&reply).map_err(AskError::Codec)
    }

    /// Returns a guard to hold during a write, which then removes the key from the cache.
    pub(super) fn writing(&self, entity: &EntityId) -> Option<Writing> {
        self.cache.as_ref().map(|cache| cache.table.writing(entity))
    }
}
