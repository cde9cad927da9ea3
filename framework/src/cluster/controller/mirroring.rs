//! Keeping the [mirrors](super::mirror) current in a cluster that has more members than shard 0 has
//! replicas.
//!
//! The cluster leader's overview names the replicas and the last event of each mirrored stream. Any
//! other member fetches the events that it lacks, so an unchanged cluster sends nothing extra. A
//! member that gets a replica removes its mirror once the replica has the same events.

use std::{io, mem::take, path::Path, sync::Arc, time::Duration};

use duractor_journal::{Journal, Member, ReplayRange, Seq, ShardId, Term, disk::Disk};
use futures_util::TryStreamExt;
use tokio::time::timeout;

use super::context::{ClusterContext, TICK};
use crate::cluster::{
    data_dir::mirror_file::MirrorFile,
    model::{
        error::RejectReason,
        mirror::{MirroredEvent, Offer, streams},
        state::ClusterState,
    },
    protocol::wire::{Reply, Request},
};

const FETCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The approximate size of the events in one reply, before they are encoded.
const PAGE_BYTES: usize = 128 << 10;

/// Returns the most replicas that shard 0 should have, or `None` if every member should have one.
pub(super) fn bound(shared: &ClusterContext, state: &ClusterState) -> Option<usize> {
    let bound = usize::from(shared.config.state_replicas.max(state.replication.into()));
    (state.current().count() > bound && !state.has_shared_storage()).then_some(bound)
}

/// Returns the cluster leader's offer, given its previous one.
pub(super) async fn offer(shared: &ClusterContext, previous: Option<&Offer>) -> Offer {
    let group = shared.groups.group(ShardId(0));
    let mut heads = previous.map(|it| it.heads.clone()).unwrap_or_default();
    // Querying the heads would read back to each stream's first event.
    let page = read(&*shared.groups, &heads).await;
    shared.problem("the mirrored streams", page.as_ref().err().cloned());
    for (index, events) in page.into_iter().flat_map(|(streams, _)| streams).enumerate() {
        heads.resize(heads.len().max(index + 1), Seq::ZERO);
        heads[index] = events.last().map_or(heads[index], |it| it.seq);
    }
    Offer { replicas: group.voters.into_iter().chain(group.learners).collect(), heads }
}

/// Reads a page of the events after `after` from the local replica, and whether it is the last.
async fn read(
    journal: &dyn Journal,
    after: &[Seq],
) -> Result<(Vec<Vec<MirroredEvent>>, bool), String> {
    let ids = streams(journal.shard_map().initial()).map_err(|error| error.to_string())?;
    let (mut page, mut bytes) = (vec![Vec::new(); ids.len()], 0);
    for (index, entity) in ids.iter().enumerate() {
        let from = Seq(after.get(index).map_or(0, |it| it.0).saturating_add(1));
        let mut chunks = journal.replay(entity, ReplayRange::from(from));
        while let Some(records) = chunks.try_next().await.map_err(|error| error.to_string())? {
            for record in records {
                if bytes >= PAGE_BYTES {
                    return Ok((page, false));
                }
                bytes += record.event.name.len() + record.event.payload.len();
                page[index].push(MirroredEvent::of(record));
            }
        }
    }
    Ok((page, true))
}

/// Answers a member's [`Request::Mirror`].
pub(super) async fn serve(shared: Arc<ClusterContext>, (from, id): (Member, u64), after: Vec<Seq>) {
    let page = async {
        shared.groups.barrier(ShardId(0)).await.map_err(|error| error.to_string())?;
        read(&*shared.groups, &after).await
    };
    let reply = match timeout(FETCH_TIMEOUT, page).await {
        Ok(Ok((streams, is_last))) => Reply::Mirrored { streams, is_last },
        Ok(Err(reason)) => Reply::Rejected { rejection: RejectReason::NotNow { reason } },
        Err(_) => return,
    };
    shared.calls.respond_in_bulk(from, id, reply);
}

/// Keeps this node's mirror current, for as long as it needs one.
pub(crate) async fn run(shared: Arc<ClusterContext>) {
    let mirror = &*shared.mirror;
    loop {
        if mirror.is_used() || mirror.copy().is_some() {
            let _ = timeout(TICK, mirror.wanted.notified()).await;
        } else {
            mirror.wanted.notified().await;
        }
        let waiting = take(&mut mirror.state.lock().waiting);
        let fetched = step(&shared, !waiting.is_empty()).await;
        waiting.into_iter().for_each(|caller| drop(caller.send(fetched.clone())));
        let failure = save(&shared).await.err();
        let what = failure.map(|error| format!("could not be saved: {error}"));
        shared.problem("the mirror of shard 0", what);
    }
}

/// Follows the latest overview, and fetches what the mirror lacks.
async fn step(shared: &ClusterContext, is_awaited: bool) -> Result<(), String> {
    let mirror = &*shared.mirror;
    let heard = shared.heard_overview().filter(|(leader, _)| shared.reaches(*leader));
    let offer = heard.as_ref().and_then(|(_, overview)| overview.mirror.as_ref());
    let is_excluded = offer.is_some_and(|offer| !offer.replicas.contains(&shared.me));
    let votes = !is_excluded && shared.groups.group(ShardId(0)).voters.contains(&shared.me);
    let has_replica = votes || heard.is_some() && !is_excluded;
    if has_replica
        && let Some(copy) = mirror.copy()
        && is_replicated(&*shared.groups, &copy).await
        && offload(shared, MirrorFile::remove).await.is_ok()
    {
        let mut state = mirror.state.lock();
        (state.copy, state.is_saved) = (None, false);
    }
    let heads = mirror.copy().map(|copy| copy.heads());
    let is_used = is_excluded || heads.is_some() && !votes;
    let leader = heard.as_ref().map(|(leader, _)| *leader).filter(|_| is_used);
    {
        let mut state = mirror.state.lock();
        if (state.is_used, state.leader) != (is_used, leader) {
            (state.is_used, state.leader) = (is_used, leader);
            mirror.leader_changed.notify_waiters();
        }
    }
    let (Some(leader), Some((_, overview))) = (leader, &heard) else {
        return Err("this node has no replica of it, and does not know its leader".to_owned());
    };
    let is_current = offer.zip(heads).is_some_and(|(offer, heads)| {
        offer.heads.iter().zip(heads).all(|(offered, own)| *offered <= own)
    });
    if is_current && !is_awaited { Ok(()) } else { fetch(shared, leader, overview.term).await }
}

/// Returns whether the local replica has every event of the copy.
async fn is_replicated(journal: &dyn Journal, copy: &MirrorFile) -> bool {
    let ids = streams(journal.shard_map().initial()).unwrap_or_default();
    for (entity, head) in ids.iter().zip(copy.heads()) {
        if !journal.head(entity).await.is_ok_and(|it| it.last_seq >= head) {
            return false;
        }
    }
    journal.has_replica(ShardId(0))
}

/// Adds all new events to the mirror at once.
async fn fetch(shared: &ClusterContext, leader: Member, term: Term) -> Result<(), String> {
    let empty = || Arc::new(MirrorFile::new(shared.identity().cluster_id));
    let mut copy = shared.mirror.copy().unwrap_or_else(empty);
    let before = copy.heads();
    loop {
        let reply =
            shared.calls.ask(leader, Request::Mirror { after: copy.heads() }, FETCH_TIMEOUT);
        let reply = reply.await.map_err(|error| error.to_string())?;
        let Reply::Mirrored { streams, is_last } = reply else {
            return Err(format!("{leader} sent an unexpected reply"));
        };
        if streams.iter().any(|events| !events.is_empty()) {
            let copy = Arc::make_mut(&mut copy);
            copy.term = term;
            copy.streams.resize(copy.streams.len().max(streams.len()), Vec::new());
            copy.streams.iter_mut().zip(streams).for_each(|(own, new)| own.extend(new));
        }
        if is_last {
            break;
        }
    }
    if copy.heads() != before {
        let mut state = shared.mirror.state.lock();
        (state.copy, state.is_saved) = (Some(copy), false);
    }
    Ok(())
}

async fn save(shared: &ClusterContext) -> io::Result<()> {
    if let Some(copy) = shared.mirror.copy().filter(|_| !shared.mirror.is_saved()) {
        offload(shared, move |disk, dir| copy.write(disk, dir)).await?;
        shared.mirror.state.lock().is_saved = true;
    }
    Ok(())
}

async fn offload(
    shared: &ClusterContext,
    job: impl FnOnce(&dyn Disk, &Path) -> io::Result<()> + Send + 'static,
) -> io::Result<()> {
    let (disk, dir) = (shared.env.disk.clone(), shared.config.node.data_dir.clone());
    let done = shared.env.offload(move || job(&*disk, &dir)).await;
    done.unwrap_or_else(|| Err(io::ErrorKind::Interrupted.into()))
}
