//! Answering requests on a shard's owner, and committing an erasure there.

use std::{sync::Arc, time::Duration};

use duractor_journal::{
    AppendBatch, EntityId, Head, Seq, ShardId,
    erasure::{Erasure, tenant_digest},
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout, timeout_at},
};

use super::{
    elsewhere, references,
    register::{self, HAS_NOTICE, NO_TRANSACTIONS, Register},
    service::{COMMIT_TIMEOUT, Digests, Erasures},
    wire::{AskErasure, Request, Response, Swept},
};
use crate::{
    codec::{command::Command, json::Json},
    entity::{
        error::AskError,
        system_state::{SystemState, is_reserved},
    },
    runtime::{
        mailbox::{EntityRegistry, Mailbox},
        service::Inbound,
        system_commands::{Removal, announce_removal, inspect_system_state},
    },
    services::{erasure_notice as notice, export::await_import},
    support::task::deadline,
};

/// How long a request waits for an entity's transaction and deliveries, and how often it checks.
const PATIENCE: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The entities that one step of a tenant's erasure lists, and how long it starts erasures.
const SWEEP_ENTITIES: usize = 4096;
const SWEEP_TIME: Duration = Duration::from_secs(2);

/// What an erasure does about the entity's pending work.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Manner {
    Patient,
    Forced,
    /// Like `Forced`, but no other entity remains that would have to be told.
    WithTenant,
}

/// Handles a request for a shard that this node owns.
pub(super) async fn inbound(inbound: Inbound<AskErasure>) -> Result<Json<Response>, AskError> {
    let Inbound { shared, entity, shard, command, .. } = inbound;
    let service = Erasures::of(&shared)
        .ok_or_else(|| AskError::unknown_command(entity.kind(), AskErasure::NAME))?;
    answer(&service, shard, command.request.0).await.map(Json)
}

async fn answer(
    service: &Erasures,
    shard: ShardId,
    request: Request,
) -> Result<Response, AskError> {
    service.shared.confirm(shard).await?;
    match request {
        Request::Erase { entity, force } => {
            let manner = if force { Manner::Forced } else { Manner::Patient };
            erase(service, shard, &entity, manner).await
        }
        Request::EraseTenant { tenant, after } => {
            service.state().tenant_requested = Some(Instant::now());
            sweep(service, shard, tenant_digest(tenant.as_str()), after).await
        }
        Request::CloseTenant { digest } => {
            service.shared.admission.check_active(shard)?;
            service.add_tombstone(shard, digest).await.map(|()| Response::Closed)
        }
        Request::EraseBackups { erasures } => {
            Ok(Response::Backups(elsewhere::erase_backups(&service.shared, erasures).await))
        }
        Request::Status { digest } => status(service, Erasure { shard, digest }).await,
        Request::Pending { limit } => {
            let register = service.register(shard).await?;
            let oldest = register.open.iter().take(limit);
            let oldest = oldest.filter_map(|open| service.status(&register, open.erasure));
            Ok(Response::Pending { oldest: oldest.collect(), total: register.open.len() })
        }
        Request::CleanIndex { digests } => {
            if !digests.is_empty() {
                let erased = Digests(Arc::new(digests.into_iter().collect()));
                references::clean_wakeup_index(service, shard, &erased).await?;
            }
            if shard == ShardId(0) {
                service.purge_inbox().await?;
            }
            Ok(Response::Redacted { next: None, needs: service.register(shard).await?.to_purge })
        }
        Request::Redact { digests, after } => {
            let erased = Digests(Arc::new(digests.into_iter().collect()));
            references::redact_coordinators(service, shard, &erased, after).await
        }
    }
}

/// Erases a tenant's entities among the next ones of a shard. Their pending deliveries are
/// discarded, because the receivers are erased too.
pub(super) async fn sweep(
    service: &Erasures,
    shard: ShardId,
    tenant: [u8; 32],
    after: Option<EntityId>,
) -> Result<Response, AskError> {
    let shared = &service.shared;
    if let Some(reason) = cannot_erase(service) {
        return Ok(Response::Unsupported(reason));
    }
    if after.is_none() {
        close(service, shard, tenant).await?;
    }
    let until = deadline(SWEEP_TIME);
    let listed = shared.journal.entities(shard, after.as_ref(), SWEEP_ENTITIES).await;
    let listed = listed.map_err(AskError::journal)?;
    let next = listed.last().filter(|_| listed.len() == SWEEP_ENTITIES).cloned();
    let mut swept = Swept { next, ..Swept::default() };
    let mut last_erased = None;
    for entity in listed {
        if !is_in(tenant, &entity) || is_reserved(entity.kind()) {
            continue;
        }
        match erase(service, shard, &entity, Manner::WithTenant).await {
            Ok(Response::Status(_)) => {
                swept.erased += 1;
                last_erased = Some(entity.clone());
            }
            Ok(_) => {}
            Err(error) => {
                // Report the progress first. The next step meets the error again if it persists.
                swept.next = Some(last_erased.ok_or(error)?);
                break;
            }
        }
        swept.found += 1;
        if Instant::now() >= until {
            swept.next = Some(entity);
            break;
        }
    }
    Ok(Response::Swept(Swept { at: shared.env.clock.now(), ..swept }))
}

fn is_in(tenant: [u8; 32], entity: &EntityId) -> bool {
    entity.tenant().is_some_and(|name| tenant_digest(name) == tenant)
}

/// Commits a tenant's tombstone, and waits until no write that creates one of its entities is under
/// way in the shard. A scan then finds all that will ever exist.
async fn close(service: &Erasures, shard: ShardId, tenant: [u8; 32]) -> Result<(), AskError> {
    let shared = &service.shared;
    shared.admission.check_active(shard)?;
    service.add_tombstone(shard, tenant).await?;
    await_import(shared, shard).await;
    let kinds = shared.all_kinds().ok_or(AskError::ShuttingDown)?;
    let kinds = kinds.iter().filter(|it| !is_reserved(it.name()));
    let kinds: Vec<_> = kinds.filter_map(|it| shared.registry(it.name())).collect();
    // An entity that was loaded before the tombstone could still write its first event.
    let is_concerned = |it: &Mailbox| it.shard() == shard && is_in(tenant, &it.id);
    let mut loaded: Vec<_> = kinds.iter().flat_map(|kind| kind.all(is_concerned)).collect();
    let until = deadline(PATIENCE);
    loop {
        for mailbox in std::mem::take(&mut loaded) {
            let head = shared.journal.head_from(&mailbox.id, Seq::MAX).await;
            if head.map_err(AskError::journal)?.last_seq == Seq::ZERO && mailbox.erased() {
                loaded.push(mailbox);
            }
        }
        if loaded.is_empty() {
            return Ok(());
        } else if Instant::now() >= until {
            return Err(AskError::unavailable(shard, "entities of the tenant are busy"));
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn status(service: &Erasures, erasure: Erasure) -> Result<Response, AskError> {
    let register = service.register(erasure.shard).await?;
    Ok(service.status(&register, erasure).map_or(Response::NotFound, Response::Status))
}

/// Returns why this node can erase nothing.
fn cannot_erase(service: &Erasures) -> Option<String> {
    let shared = &service.shared;
    if shared.journal.purger().is_none() {
        Some("the node's journal does not implement erasure".to_owned())
    } else if shared.router.is_some() && service.cluster.is_none() {
        Some("the node has replicas, but no cluster that lists them".to_owned())
    } else {
        None
    }
}

async fn erase(
    service: &Erasures,
    shard: ShardId,
    entity: &EntityId,
    manner: Manner,
) -> Result<Response, AskError> {
    let reserved = || format!("{} is one of the framework's own kinds", entity.kind());
    if let Some(reason) =
        is_reserved(entity.kind()).then(reserved).or_else(|| cannot_erase(service))
    {
        return Ok(Response::Unsupported(reason));
    }
    service.shared.admission.check_active(shard)?;
    let erasure = Erasure::of(entity, service.map());
    match service.shared.journal.head(entity).await.map_err(AskError::journal)? {
        Head { last_seq: Seq::ZERO, .. } => return Ok(Response::NotFound),
        Head::ERASED => {}
        _ => {
            service.changed.notify_one();
            let committed = commit_when_free(service, (shard, entity), manner).await;
            service.changed.notify_one();
            if let Some(refusal) = committed? {
                return Ok(refusal);
            }
        }
    }
    // Later commands and watchers must not be served from memory.
    service.shared.feeds.erased(entity);
    if let Some(mailbox) = service.shared.registry(entity.kind()).and_then(|kind| kind.find(entity))
    {
        mailbox.erased();
    }
    status(service, erasure).await
}

/// Commits an erasure once the entity has no open transaction, pending delivery or call. Returns
/// the refusal if that takes too long.
async fn commit_when_free(
    service: &Erasures,
    target: (ShardId, &EntityId),
    manner: Manner,
) -> Result<Option<Response>, AskError> {
    let (entity, force) = (target.1, manner != Manner::Patient);
    let until = deadline(PATIENCE);
    let Some(kind) = service.shared.registry(entity.kind()) else {
        return commit(service, target, None, force).await;
    };
    let announce = async || match manner {
        Manner::WithTenant => Ok(()),
        _ => announce_removal(&kind, entity, Removal::Erasure).await,
    };
    loop {
        // Wait without the register's lock, which other erasures need.
        let patience = until.max(deadline(POLL_INTERVAL * 10));
        let waited = timeout_at(patience, inspect_system_state(&kind, entity, deliveries));
        let refusal = match waited.await {
            Err(_) => Some(Response::Locked),
            Ok(Ok(count)) if count > 0 && !force => Some(Response::Deliveries(count)),
            Ok(Ok(_)) => {
                announce().await?;
                commit(service, target, Some(&kind), force).await?
            }
            // The entity cannot run, so no transaction can begin meanwhile.
            Ok(Err(AskError::Quarantined { .. })) => {
                announce().await?;
                commit(service, target, None, force).await?
            }
            Ok(Err(AskError::Erased { .. })) => None,
            Ok(Err(error)) => return Err(error),
        };
        if refusal.is_none() || Instant::now() >= until {
            return Ok(refusal);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn deliveries(state: &SystemState) -> u64 {
    state.pending_deliveries() as u64
}

/// Commits an erasure. If the entity can run, its own actor submits it between two commands, so
/// that no transaction or delivery can begin after the check.
async fn commit(
    service: &Erasures,
    (shard, entity): (ShardId, &EntityId),
    kind: Option<&Arc<EntityRegistry>>,
    force: bool,
) -> Result<Option<Response>, AskError> {
    let journal = service.shared.journal.clone();
    let register = service.register(shard).await?;
    if register.erased.contains_key(&Erasure::of(entity, 1).digest) {
        return Ok(None);
    }
    let unknown = batches(service, &register, (shard, entity), 0)?;
    // The role is checked after the epoch was read, because it may have changed with it.
    service.shared.admission.check_active(shard)?;
    let appended = match kind {
        None => journal.append_all(unknown),
        Some(kind) => {
            let simple = batches(service, &register, (shard, entity), NO_TRANSACTIONS)?;
            let (sender, mut submitted) = oneshot::channel();
            let until = deadline(PATIENCE / 2);
            let submit = move |state: &SystemState| {
                drop(sender.send(match deliveries(state) {
                    _ if Instant::now() >= until => Err(Response::Locked),
                    count if count > 0 && !force => Err(Response::Deliveries(count)),
                    _ if state.last_held() == 0 => Ok(journal.append_all(simple)),
                    _ => Ok(journal.append_all(unknown)),
                }));
            };
            let inspected = timeout(PATIENCE, inspect_system_state(kind, entity, submit)).await;
            match (submitted.try_recv(), inspected) {
                (Ok(Ok(appended)), _) => appended,
                (Ok(Err(refusal)), _) => return Ok(Some(refusal)),
                (Err(_), Ok(Err(error))) => return Err(error),
                (Err(_), _) => return Ok(Some(Response::Locked)),
            }
        }
    };
    let appended = timeout(COMMIT_TIMEOUT, appended).await;
    let appended = appended.map_err(|_| AskError::Timeout { entity: entity.clone() })?;
    appended.map_err(|error| service.shared.journal_error(error))?;
    Ok(None)
}

/// Returns the atomic append that commits an erasure, with its notice. A projection may need that
/// even if this node has not registered it.
pub(super) fn batches(
    service: &Erasures,
    register: &Register,
    (shard, entity): (ShardId, &EntityId),
    flags: u8,
) -> Result<Vec<AppendBatch>, AskError> {
    let shards = &service.map();
    let erasure = Erasure::of(entity, shards);
    let events = vec![register::erased(erasure, flags | HAS_NOTICE, entity.kind())];
    let batch = service.batch(shard, register, events)?;
    if service.shared.map.of(entity) != shard {
        return Err(AskError::unavailable(shard, "it was split during the erasure"));
    }
    let (entity, events) = (notice::entity_of(erasure, shards)?, vec![notice::event(entity)]);
    // The notice comes first, so a projection that has passed the erasure has read it.
    Ok(vec![AppendBatch { entity, events, expected_seq: Seq::ZERO, ..batch.clone() }, batch])
}
