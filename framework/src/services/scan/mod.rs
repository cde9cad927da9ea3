//! Scans that read many entities without activating them: their states, their pending work, or the
//! runs of workflows.
//!
//! The caller asks one shard after another for a step. Each entity is read at its newest revision
//! when the scan reaches it. A step is charged to the owner's budget for background work.

mod owner;
mod states;
mod wire;

use std::{sync::Arc, time::Duration};

use duractor_journal::{ShardId, Tenant, follow::Filter};
use tokio::time::{Instant, sleep};

pub use self::states::{EntityState, States};
use self::wire::{Request, Scan, Step, decode, encode};
pub(crate) use self::{
    states::{render, states},
    wire::{Item, Items, Subject, Work},
};
use crate::{
    entity::error::AskError,
    runtime::{
        dispatch,
        inbound::RateLimit,
        node_context::NodeContext,
        service::{Declarations, Service},
        wakeups::shard_address,
    },
    services::inspect::Cursor,
    sharding::router::ClientAccess,
    support::task::deadline,
};

/// How long a step is repeated, which includes time for an election.
const TIMEOUT: Duration = Duration::from_secs(12);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// The most entities in a step of a whole scan.
const STEP_ENTITIES: usize = 4_096;

pub(super) struct ScanService;

impl Service for ScanService {
    fn declare(&self, node: &mut Declarations) {
        node.command(ClientAccess::Denied, RateLimit::Counted, owner::inbound);
    }
}

/// A caller's progress through a scan.
pub(crate) struct Scanner {
    shared: Arc<NodeContext>,
    subject: Subject,
    filter: Filter,
    /// `None` at the end.
    pub(crate) next: Option<Cursor>,
    pub(crate) limit: usize,
}

impl Scanner {
    /// Starts a scan of the application's entities that match the filter.
    pub(crate) fn new(shared: Arc<NodeContext>, subject: Subject, mut filter: Filter) -> Self {
        let mut next = Some(Cursor::default());
        if let ([kind], Some(key), Some(tenant)) =
            (&filter.kinds[..], &filter.key, filter.tenant.only())
        {
            // No entity has an invalid key.
            filter.entity = tenant.entity_id(kind, key).ok();
            next = next.filter(|_| filter.entity.is_some());
        }
        Self { shared, subject, filter, next, limit: STEP_ENTITIES }
    }

    /// Returns the next entities, of which there may be none, or `None` at the end.
    pub(crate) async fn step(&mut self) -> Result<Option<Items>, AskError> {
        let Some(Cursor { shard, entity: after, .. }) = self.next.clone() else { return Ok(None) };
        let (subject, filter, limit) = (self.subject, self.filter.clone(), self.limit);
        let located = filter.entity.clone().or(after.clone());
        let command = Scan { request: encode(&Request { subject, filter, after, limit })? };
        let until = deadline(TIMEOUT);
        loop {
            // A split may have moved the rest of the shard.
            let map = self.shared.map.get();
            let shard = located.as_ref().map_or(shard, |entity| map.of(entity));
            let address = shard_address(&Tenant::DEFAULT, shard, &map)?;
            match dispatch::ask(&self.shared, &address, &command, (true, until)).await {
                Ok(reply) => {
                    let Step { items, next } = decode(&reply)?;
                    self.next = next;
                    return Ok(Some(items));
                }
                Err(error) => self.failed(shard, error, until)?,
            }
            sleep(RETRY_DELAY).await;
        }
    }

    /// Fails unless a step is worth repeating.
    fn failed(&self, shard: ShardId, error: AskError, until: Instant) -> Result<(), AskError> {
        let may_pass = error.is_transient() && self.shared.status.closed_error().is_none();
        if may_pass && Instant::now() + RETRY_DELAY < until {
            return Ok(());
        }
        if matches!(error, AskError::UnknownCommand { .. }) {
            self.shared.releases.check_level(10)?;
        }
        Err(match error {
            AskError::Timeout { .. } | AskError::Lost { .. } | AskError::OutcomeUnknown { .. } => {
                AskError::unavailable(shard, format!("its owner did not reply within {TIMEOUT:?}"))
            }
            AskError::NotOwner { .. } => {
                AskError::unavailable(shard, "it has no leader that this node can reach")
            }
            error => error,
        })
    }
}
