//! Answering a watcher on the owner of its entity.
//!
//! The owner keeps no position for a watcher, and sends nothing that was not requested. Live events
//! come from the entity's [feed](crate::runtime::feeds), and older ones from the journal.

use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use duractor_journal::{EntityId, EventRecord, Head, ReplayRange, Seq, Term};
use futures_util::TryStreamExt;
use tokio::time::{Instant, timeout, timeout_at};

use super::{
    Replayed,
    wire::{Body, Phase, Read, Reply, Request, Start},
};
use crate::{
    codec::CodecError,
    entity::{
        error::AskError,
        system_state::{deletion::is_deletion, is_reserved},
    },
    runtime::{
        actor::detached,
        history::skip_earlier_lives,
        live::{Cursor, Outputs},
        node_context::{CLAIM_TIMEOUT, NodeContext, not_claimed},
        service::Inbound,
    },
    services::query::wire::{Record, StateImage},
    support::task::deadline,
};

/// How long a request waits for a commit, in milliseconds. A random time of up to half as much is
/// added, so that watchers that started together do not return together.
const WAIT_MS: u64 = 30_000;
/// How long before the watcher's deadline a wait ends at the latest.
const REPLY_MARGIN: Duration = Duration::from_secs(5);

pub(super) async fn answer(inbound: Inbound<Read>) -> Result<Reply, AskError> {
    let Inbound { shared, entity, options, command, .. } = inbound;
    let request = command.request.0;
    if request.phase == Phase::Open && options.is_from_client() {
        shared.admit_caller(&entity, 1)?;
    }
    let map = shared.map.get();
    let shard = map.of(&entity);
    let hold = &shared.shard(shard).ok_or(AskError::ShuttingDown)?.hold;
    let settled = timeout(CLAIM_TIMEOUT, hold.settled_epoch()).await;
    let epoch = settled.map_err(|_| not_claimed(shard))??.epoch;
    let work = async {
        let until = match request.phase {
            Phase::Wait => Some(end_of_wait(&shared, options.deadline)),
            Phase::Open | Phase::Resume => shared.confirm(shard).await.map(|()| None)?,
        };
        shared.lineage.known(epoch).await;
        let body = match request.live {
            Some(cursor) => read_live(&shared, (&entity, epoch), cursor, until).await?,
            None => read(&shared, (&entity, epoch), &request, until).await?,
        };
        Ok::<_, AskError>(Reply { lineage: shared.current_lineage().number(), body })
    };
    let reply = tokio::select! {
        biased;
        () = shared.status.closing() => return Err(AskError::ShuttingDown),
        () = hold.lost(epoch) => None,
        reply = shared.map.unless_split(shard, &map, work) => reply.transpose()?,
    };
    // Only a confirmed owner can tell that a watcher is ahead.
    let is_valid = |it: &Reply| request.phase != Phase::Wait || !matches!(it.body, Body::Ahead(_));
    // The router does not repeat a wait after this error, so the watchers resume a few at a time.
    reply.filter(is_valid).ok_or_else(|| AskError::outcome_unknown(shard, "its owner has changed"))
}

fn end_of_wait(shared: &NodeContext, watchers_deadline: Option<Instant>) -> Instant {
    let wait = Duration::from_millis(WAIT_MS + shared.env.entropy.next_u64() % (WAIT_MS / 2));
    let left = watchers_deadline.map_or(Duration::MAX, |it| it.duration_since(Instant::now()));
    deadline(wait.min(left.saturating_sub(REPLY_MARGIN)))
}

/// Reads the live output that follows a subscriber's position. If there is none, waits until `until`.
async fn read_live(
    shared: &NodeContext,
    (entity, epoch): (&EntityId, Term),
    cursor: Cursor,
    until: Option<Instant>,
) -> Result<Body, AskError> {
    let channel = Outputs::open(shared, entity, epoch);
    let feed = channel.feed.get_or_init(|| shared.feeds.subscribe(entity));
    match until {
        Some(until) if channel.knows(cursor) => tokio::select! {
            biased;
            () = feed.erased() => {}
            _ = timeout_at(until, channel.passed(cursor)) => {}
        },
        // A deposed owner may still run an attempt that the subscriber has seen replaced.
        Some(_) => shared.confirm(shared.map.of(entity)).await?,
        None => {}
    }
    if feed.is_erased() || !channel.knows(cursor) {
        head_unless_erased(shared, entity).await?;
    }
    Ok(Body::Live(channel.read(cursor)))
}

async fn head_unless_erased(shared: &NodeContext, entity: &EntityId) -> Result<Head, AskError> {
    match shared.journal.head(entity).await.map_err(AskError::journal)? {
        head if head == Head::ERASED => Err(AskError::Erased { entity: entity.clone() }),
        head => Ok(head),
    }
}

/// Reads what follows the watcher's position. If there is nothing, waits until `until`.
async fn read(
    shared: &Arc<NodeContext>,
    (entity, epoch): (&EntityId, Term),
    &Request { phase, mut from, wants_state, ref awaited, .. }: &Request,
    until: Option<Instant>,
) -> Result<Body, AskError> {
    let feed = shared.feeds.subscribe(entity);
    if wants_state && from == Start::Oldest {
        return state(shared, entity).await;
    }
    // A watch that is open gets the events that lead up to a deletion, but a new one does not.
    let mut hidden_to = Seq::ZERO;
    if phase == Phase::Open && !wants_state && from != Start::Now {
        let after = if let Start::After(after) = from { after } else { Seq::ZERO };
        let first = Seq(after.0.saturating_add(1));
        hidden_to = Seq(skip_earlier_lives(shared, entity, first).await?.0 - 1);
        if from != Start::Oldest && hidden_to > after {
            return Ok(Body::Missed(hidden_to));
        }
    }
    let body = loop {
        let version = feed.version();
        let live = match from {
            Start::After(after) => feed.after(after, epoch).map(|records| visible(records, after)),
            Start::Oldest | Start::Now => None,
        };
        let mut body = match live {
            Some(body) => body,
            None => catch_up(shared, entity, from, hidden_to).await?,
        };
        let Body::Records(records, through) = &mut body else { break body };
        if !awaited.is_empty() {
            records
                .retain(|it| is_reserved(it.name()) || awaited.iter().any(|own| own == it.name()));
            let mailbox = shared.registry(entity.kind()).and_then(|kind| kind.find(entity));
            mailbox
                .filter(|_| records.is_empty())
                .map_or(Ok(()), |it| it.check_not_quarantined())?;
        }
        let Some(until) = until else { break body };
        let next = Start::After(*through);
        let is_done = match std::mem::replace(&mut from, next) != next {
            true => awaited.is_empty() || !records.is_empty() || Instant::now() >= until,
            false => timeout_at(until, feed.changed(version)).await.is_err(),
        };
        if is_done {
            break body;
        }
    };
    let has_changed = match &body {
        Body::Records(records, _) => !records.is_empty(),
        Body::Missed(_) => true,
        Body::State(_) | Body::Ahead(_) | Body::Live(_) => false,
    };
    if wants_state && has_changed { state(shared, entity).await } else { Ok(body) }
}

/// Reads one chunk of events from the journal. The oldest event is the one after `hidden_to` at the
/// earliest.
async fn catch_up(
    shared: &NodeContext,
    entity: &EntityId,
    from: Start,
    hidden_to: Seq,
) -> Result<Body, AskError> {
    let head = head_unless_erased(shared, entity).await?;
    let after = match from {
        Start::Oldest => head.deleted_to.max(hidden_to),
        Start::Now => head.last_seq,
        Start::After(after) if planted!(WatchSkipsDeleted) => after.max(head.deleted_to),
        Start::After(after) => after,
    };
    if after > head.last_seq {
        return Ok(Body::Ahead(head.last_seq));
    }
    if after < head.deleted_to {
        return Ok(Body::Missed(head.deleted_to));
    }
    if after == head.last_seq {
        return Ok(Body::Records(Vec::new(), after));
    }
    let chunk = shared.journal.replay(entity, ReplayRange::from(after.next())).try_next().await;
    let records = chunk.map_err(AskError::journal)?.unwrap_or_default();
    if records.first().is_none_or(|first| first.seq != after.next()) {
        let reason = format!("events of {entity} were deleted while they were read");
        return Err(AskError::unavailable(shared.map.of(entity), reason));
    }
    shared.state::<Replayed>().0.fetch_add(records.len() as u64, Relaxed);
    Ok(visible(records, after))
}

/// Returns the reply for the records that follow `after`, without the system events.
fn visible(records: Vec<EventRecord>, after: Seq) -> Body {
    let through = records.last().map_or(after, |last| last.seq);
    let visible = records.into_iter().filter(|it| !is_reserved(&it.event.name) || is_deletion(it));
    Body::Records(visible.map(Record::from).collect(), through)
}

async fn state(shared: &NodeContext, entity: &EntityId) -> Result<Body, AskError> {
    let Some(kind) = shared.registry(entity.kind()) else {
        let reason = format!("the kind {:?} is not registered on its owner", entity.kind());
        return Err(AskError::unavailable(shared.map.of(entity), reason));
    };
    let version = kind.settings().state_version;
    let state = detached::with_newest(&kind, entity, |core| {
        let image = core.bare_image(&kind.rules)?;
        Ok(StateImage { revision: core.seq(), is_deleted: core.is_deleted(), version, image })
    });
    state
        .await?
        .map(Body::State)
        .map_err(|reason| AskError::Codec(CodecError::Encode { name: "state".to_owned(), reason }))
}
