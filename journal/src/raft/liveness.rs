//! The node's task that keeps its [sleeping](super::sleep) groups alive, with one message per peer
//! and heartbeat interval, and starts [early elections](super::early_election) when a link closes.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::FuturesUnordered};
use tokio::{
    sync::mpsc::UnboundedReceiver,
    task::JoinSet,
    time::{Instant, MissedTickBehavior, interval},
};

use super::{
    early_election,
    peers::{Inbound, PeerEvent, Peers},
    registry::ReplicaRegistry,
    replica::Replica,
    status::Timing,
    wire::{Beat, Call, Response},
};
use crate::{id::ShardId, transport::Member};

/// How often a node without peers inspects its replicas.
const LONE_INTERVAL: Duration = Duration::from_secs(1);

/// The beats for one peer, and the replicas that offer them.
type Offered = (Vec<Beat>, Vec<Arc<Replica>>);

/// Runs until the task is aborted.
pub(crate) async fn run(
    peers: Arc<Peers>,
    mut events: UnboundedReceiver<PeerEvent>,
    registry: Arc<ReplicaRegistry>,
    timing: Timing,
) {
    let mut ticks = interval(Duration::from_millis(timing.heartbeat_ms));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut calls = FuturesUnordered::new();
    let mut early_elections = JoinSet::new();
    loop {
        tokio::select! {
            biased;
            Some(()) = calls.next() => {}
            _ = ticks.tick() => {
                // A node that has never had a peer has no lease to keep.
                if !peers.has_met_any() {
                    ticks.reset_after(LONE_INTERVAL);
                }
                for (to, offered) in inspect(&peers, &registry) {
                    calls.push(send(&peers, to, offered, timing));
                }
            }
            event = events.recv() => match event {
                Some(PeerEvent::Beats(request)) => answer(&peers, &registry, &request),
                Some(PeerEvent::Down(peer)) => {
                    while early_elections.try_join_next().is_some() {}
                    for replica in registry.replicas() {
                        if let Some(vote) = early_election::vote_for(&replica, peer) {
                            early_elections.spawn(early_election::attempt(replica, vote));
                        }
                    }
                }
                None => return,
            },
        }
    }
}

/// Wakes the replicas that cannot stay asleep, and returns the beats to send.
fn inspect(peers: &Peers, registry: &ReplicaRegistry) -> BTreeMap<Member, Offered> {
    let mut offered = BTreeMap::<_, Offered>::new();
    for replica in registry.replicas() {
        if replica.sleep.is_asleep() {
            replica.forget_idle_transfers();
            if !replica.may_stay_asleep() {
                replica.sleep.wake();
            }
        }
        replica.sleep.beats(|member, beat| {
            let (beats, replicas) = offered.entry(member).or_default();
            beats.push(beat);
            replicas.push(replica.clone());
        });
    }
    offered.retain(|peer, _| peers.is_up(*peer));
    offered
}

async fn send(peers: &Peers, to: Member, (beats, replicas): Offered, timing: Timing) {
    let call = Call::Beats(beats.clone());
    let sent = Instant::now();
    let timeout = Duration::from_millis(timing.election_max_ms);
    // Without a response the leases run out, which wakes the groups.
    let Ok(Response::Beats(accepted)) = peers.call(to, ShardId(0), &call, timeout).await else {
        return;
    };
    for ((beat, replica), is_accepted) in beats.into_iter().zip(replicas).zip(accepted) {
        if is_accepted {
            replica.lease.acked(beat.term, to.to_u64(), sent);
            replica.sleep.accepted(to, beat);
        } else {
            replica.sleep.wake();
        }
    }
}

fn answer(peers: &Peers, registry: &ReplicaRegistry, request: &Inbound) {
    let Some(call @ Call::Beats(beats)) = &Call::decode(&request.body) else {
        return tracing::error!(from = %request.from, "received a malformed journal message");
    };
    let accept = |beat: &Beat| {
        registry.replica(beat.shard).is_some_and(|it| it.accept_beat(request.from, *beat))
    };
    peers.reply(request, call.class(), &Response::Beats(beats.iter().map(accept).collect()));
}
