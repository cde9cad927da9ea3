//! The handler for cluster messages, which responds immediately if it can and forwards the rest to
//! the manager.
//!
//! It must never wait for the journal, because it admits the peers without which no quorum can
//! form.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use duractor_journal::{
    Member,
    transport::{Event, Receiver},
};
use parking_lot::Mutex;
use ractor::ActorRef;

use super::{
    context::ClusterContext,
    handshake::{
        admit_peer, check_peer, client_connected, client_disconnected, reject_peer, send_hello,
    },
    manager::ManagerMessage,
    mirroring,
    probe::handle_probe,
};
use crate::{
    cluster::{
        data_dir::identity::Identity,
        model::{error::RejectReason, witness::Seat},
        planner::reachability::complement,
        protocol::wire::{Message, Reply, Report, Request, decode},
    },
    net::link::is_client,
};

/// The receiver for the cluster channel.
pub(crate) struct RequestHandler {
    pub(crate) shared: Weak<ClusterContext>,
    pub(crate) manager: ActorRef<ManagerMessage>,
    pub(crate) rejected: Rejected,
}

/// The rejected peers, each with its last rejection. They repeat their hello on every tick.
#[derive(Default)]
pub(crate) struct Rejected(Mutex<BTreeMap<Member, RejectReason>>);

impl Rejected {
    /// Records a rejection and returns whether it differs from the peer's previous one.
    fn is_new(&self, peer: Member, rejection: &RejectReason) -> bool {
        self.0.lock().insert(peer, rejection.clone()).as_ref() != Some(rejection)
    }

    fn forget(&self, peer: Member) {
        self.0.lock().remove(&peer);
    }
}

impl Receiver for RequestHandler {
    fn event(&self, event: Event) {
        let Some(shared) = self.shared.upgrade() else { return };
        match event {
            Event::Up { peer, session } if is_client(peer) => {
                client_connected(&shared, peer, session)
            }
            Event::Down { peer, session } if is_client(peer) => {
                client_disconnected(&shared, peer, session)
            }
            // Only members exchange cluster messages.
            Event::Frame { from, .. } if is_client(from) => {
                tracing::debug!(%from, "ignoring a cluster message from a client");
            }
            Event::Up { peer, session } => {
                shared.session_up(peer, session);
                send_hello(&shared, peer);
            }
            Event::Down { peer, session } => {
                shared.session_down(peer, session);
                self.rejected.forget(peer);
            }
            Event::Frame { from, session, frame } => match decode(&frame) {
                Ok(message) => self.take(&shared, from, session, message),
                Err(reason) => {
                    // The incident is logged as a warning, unless it repeats.
                    tracing::debug!(%from, reason, "cannot decode a cluster message");
                    shared.incident(&format!("node {}", from.node), Some(reason));
                }
            },
        }
    }
}

impl RequestHandler {
    fn take(&self, shared: &Arc<ClusterContext>, from: Member, session: u64, message: Message) {
        let known = shared.gate.is_admitted(from);
        match message {
            // A node that was removed takes no part in handshakes.
            Message::Hello { .. } if shared.removal().is_some() => {}
            Message::Hello { cluster_id, cluster, known, times, lineage_term, counters, level } => {
                shared.record_level(from, level);
                match check_peer(shared, from, cluster_id, &cluster, lineage_term) {
                    Ok(()) => {
                        shared.clear_rejection(from);
                        // Record the peer's timeouts before any of its messages can reach a local
                        // leader.
                        shared.record_timing(from, times);
                        let is_admitted = admit_peer(shared, (from, session), counters);
                        // The first hello may have arrived before the peer was listening.
                        if is_admitted && !known {
                            send_hello(shared, from);
                        }
                    }
                    Err(rejection) => {
                        if self.rejected.is_new(from, &rejection) {
                            tracing::warn!(%from, %rejection, "rejected a peer node");
                        }
                        if matches!(rejection, RejectReason::OtherCluster { .. }) {
                            shared.connect.mark_foreign(from, session);
                        }
                        reject_peer(shared, from, rejection);
                    }
                }
            }
            // A node of another cluster cannot remove a member. Its rejection would only hide the
            // same node's response to a hello: that it belongs to another cluster.
            Message::Rejected { cluster_id, rejection }
                if rejection.is_final() && cluster_id != shared.identity().cluster_id => {}
            Message::Rejected { rejection, .. } => shared.rejected_by(from, rejection),
            Message::Ask { id, request: Request::Which } => {
                let Identity { cluster_id, cluster, .. } = shared.identity();
                shared.calls.respond(from, id, Reply::Cluster { cluster_id, cluster });
            }
            Message::Ask { id, request: Request::Probe { member } } if known => {
                shared.spawn(handle_probe(shared.clone(), (from, id), member));
            }
            Message::Ask { id, request: Request::Mirror { after } } if known => {
                shared.spawn(mirroring::serve(shared.clone(), (from, id), after));
            }
            Message::Ask { id, request: Request::Query { name, body } } if known => {
                let reply = shared.queries.answer(&name, &body);
                let shared = shared.clone();
                shared.clone().spawn(async move {
                    let reply = reply.await;
                    shared.calls.respond_in_bulk(from, id, reply);
                });
            }
            Message::Ask { id, request } if may_ask(from, known, &request) => {
                // If the manager has stopped, there is no response and the requester tries another
                // node.
                let _ = self.manager.cast(ManagerMessage::Asked { from, id, request });
            }
            Message::Ask { id, .. } => {
                let reason = "the requesting node has not been admitted yet".into();
                let rejection = RejectReason::NotNow { reason };
                shared.calls.respond(from, id, Reply::Rejected { rejection });
            }
            Message::Response { id, reply } => shared.calls.on_response(from, id, reply),
            Message::Report(Report {
                groups,
                mut about,
                loads,
                map,
                misses,
                impaired,
                task_delay_ms,
                slow_links,
            }) if known => {
                if let (Some(about), Some(misses)) = (&mut about, misses) {
                    about.reaches = complement(&shared.state(), from, &misses);
                }
                if map.is_some() {
                    *shared.reported_map.lock() = map;
                }
                shared.reported(from, groups);
                shared.record_impaired(from, impaired);
                shared.record_slow_links(from, slow_links);
                if let Some(ms) = task_delay_ms {
                    shared.record_task_delay(from, ms);
                }
                shared.record_status(from, about, loads);
            }
            Message::Overview(overview) if known => shared.take_overview(from, overview),
            Message::InSync { token, is_seated } if known => {
                let seat = Seat { member: from, token };
                *shared.witness.asked.lock() = Some((seat, session, is_seated));
            }
            Message::Standing(standing) if known => {
                *shared.witness.standing.lock() = Some((from, session, standing));
            }
            Message::Resigned if known => {
                let seat = shared.seat_of(from).map(|(seat, _)| seat);
                *shared.witness.resigned.lock() = seat;
            }
            Message::InSync { .. } | Message::Standing(_) | Message::Resigned => {}
            // `Members` is only for clients.
            Message::Report(_) | Message::Overview(_) | Message::Members { .. } => {}
        }
    }
}

/// Returns whether a peer may send this request to the manager. `known` means that the peer is
/// admitted.
fn may_ask(from: Member, known: bool, request: &Request) -> bool {
    match request {
        // A node may only join as itself, as proven by its certificate: once it is admitted with an
        // empty disk, its previous disk is excluded permanently.
        Request::Join { node, .. } => *node == from.node,
        _ => known,
    }
}

#[cfg(test)]
mod tests {
    use duractor_journal::NodeId;

    use super::*;

    /// The sender of a join request must be the joining node.
    #[test]
    fn node_cannot_join_as_another_node() {
        let join = |node| Request::Join {
            node: NodeId(node),
            address: "a:1".into(),
            token: 1,
            about: None,
            only_if_new: false,
        };
        let from = Member::new(2, 1);
        for known in [false, true] {
            assert!(may_ask(from, known, &join(2)));
            assert!(!may_ask(from, known, &join(3)));
            assert_eq!(may_ask(from, known, &Request::Leave), known);
        }
    }

    /// A rejected peer repeats its hello every 200 ms, but causes only one warning per reason.
    #[test]
    fn repeated_rejection_is_logged_once() {
        let (rejected, peer, by) = (Rejected::default(), Member::new(2, 1), Member::new(2, 2));
        let removed = RejectReason::Removed { member: peer };
        assert!(rejected.is_new(peer, &removed));
        assert!(!rejected.is_new(peer, &removed));
        assert!(rejected.is_new(peer, &RejectReason::Replaced { member: peer, by }));
        assert!(rejected.is_new(peer, &removed));
        rejected.forget(peer);
        assert!(rejected.is_new(peer, &removed), "in another session");
    }
}
