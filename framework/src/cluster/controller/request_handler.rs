//! The desk: answers at once what needs no waiting, and passes on the rest.
//!
//! It must never wait for the journal: a quorum forms only when peers are let in, and that is done
//! here.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, Weak},
};

use duractor_journal::{
    Member,
    transport::{Event, Receiver},
};
use ractor::ActorRef;

use super::{
    context::{Shared, lock},
    handshake::{check_peer, client_comes, client_goes, say_hello, turn_away},
    manager::ManagerMessage,
    probe::answer_probe,
};
use crate::{
    cluster::{
        model::error::Refusal,
        protocol::wire::{Message, Overview, Reply, Report, Request, decode},
    },
    net::link::is_client,
};

/// Hears what arrives on the cluster's channel.
pub(crate) struct Desk {
    pub(crate) shared: Weak<Shared>,
    pub(crate) manager: ActorRef<ManagerMessage>,
    pub(crate) refused: Refused,
}

/// Peers that are refused, and why. They greet again with every look at their cluster.
#[derive(Default)]
pub(crate) struct Refused(Mutex<BTreeMap<Member, Refusal>>);

impl Refused {
    /// Whether this is not what the peer was refused for last.
    fn is_new(&self, peer: Member, refusal: &Refusal) -> bool {
        lock(&self.0).insert(peer, refusal.clone()).as_ref() != Some(refusal)
    }

    fn forget(&self, peer: Member) {
        lock(&self.0).remove(&peer);
    }
}

impl Receiver for Desk {
    fn event(&self, event: Event) {
        let Some(shared) = self.shared.upgrade() else { return };
        match event {
            Event::Up { peer, session } if is_client(peer) => client_comes(&shared, peer, session),
            Event::Down { peer, session } if is_client(peer) => client_goes(&shared, peer, session),
            // Members are told and asked by members.
            Event::Frame { from, .. } if is_client(from) => {
                tracing::warn!(%from, "a client has nothing to say about the cluster: not heard");
            }
            Event::Up { peer, session } => {
                shared.session_up(peer, session);
                say_hello(&shared, peer);
            }
            Event::Down { peer, session } => {
                shared.session_down(peer, session);
                self.refused.forget(peer);
            }
            Event::Frame { from, session, frame } => match decode(&frame) {
                Ok(message) => self.take(&shared, from, session, message),
                Err(reason) => {
                    tracing::warn!(%from, reason, "a message of the cluster is not understood");
                    shared.incident(&format!("node {}", from.node), Some(reason));
                }
            },
        }
    }
}

impl Desk {
    fn take(&self, shared: &Arc<Shared>, from: Member, session: u64, message: Message) {
        let known = shared.gate.is_admitted(from);
        match message {
            // Who is out has nothing to say to members, nor to hear from them.
            Message::Hello { .. } if shared.out().is_some() => {}
            Message::Hello { cluster_id, cluster, known, times } => {
                match check_peer(shared, from, cluster_id, &cluster) {
                    Ok(()) => {
                        shared.heard_well(from);
                        // Before anything that it says to a leader here.
                        shared.timed(from, times);
                        shared.gate.admit(from, session);
                        // What was said first may have come before the peer listened.
                        if !known {
                            say_hello(shared, from);
                        }
                    }
                    Err(refusal) => {
                        if self.refused.is_new(from, &refusal) {
                            tracing::warn!(%from, %refusal, "a node is refused");
                        }
                        turn_away(shared, from, refusal);
                    }
                }
            }
            // A stranger's word does not put a member out. It would only hide what the same node says to a
            // hello: that it is of another cluster.
            Message::Refused { cluster_id, refusal }
                if refusal.is_final() && cluster_id != shared.identity().cluster_id => {}
            Message::Refused { refusal, .. } => shared.refused_by(from, refusal),
            Message::Ask { id, request: Request::Which } => {
                let identity = shared.identity();
                let (cluster_id, cluster) = (identity.cluster_id, identity.cluster);
                let reply = Reply::Cluster { cluster_id, cluster };
                shared.calls.tell(from, &Message::Answer { id, reply });
            }
            Message::Ask { id, request: Request::Probe { member } } if known => {
                shared.spawn(answer_probe(shared.clone(), (from, id), member));
            }
            Message::Ask { id, request } if may_ask(from, known, &request) => {
                // A manager that is gone answers nobody; whoever asks tries another node.
                let _ = self.manager.cast(ManagerMessage::Asked { from, id, request });
            }
            Message::Ask { id, .. } => {
                let refusal = Refusal::NotNow { reason: "you are not let in yet".into() };
                shared.calls.tell(from, &Message::Answer { id, reply: Reply::Refused { refusal } });
            }
            Message::Answer { id, reply } => shared.calls.answered(from, id, reply),
            Message::Report(Report { groups, about, loads }) if known => {
                shared.reported(from, groups);
                shared.told(from, about, loads);
            }
            Message::Overview(Overview { term, status }) if known => {
                shared.take_overview(term, *status);
            }
            // The last is for clients.
            Message::Report(_) | Message::Overview(_) | Message::Members { .. } => {}
        }
    }
}

/// Whether a peer may ask this of the manager; `known` where it is let in.
fn may_ask(from: Member, known: bool, request: &Request) -> bool {
    match request {
        // For itself alone, and its certificate says who that is: once a node is let in with an empty disk, the
        // one that it had is out for good.
        Request::Join { node, .. } => *node == from.node,
        _ => known,
    }
}

#[cfg(test)]
mod tests {
    use duractor_journal::NodeId;

    use super::*;

    /// Cause: it was not compared who asks and who is to be let in. Consequence: with the certificate of any
    /// node another one that was down could be replaced for good. Fix: each asks for itself.
    #[test]
    fn nobody_is_let_in_in_anothers_name() {
        let join = |node| Request::Join {
            node: NodeId(node),
            address: "a:1".into(),
            token: 1,
            about: None,
        };
        let from = Member::new(2, 1);
        for known in [false, true] {
            assert!(may_ask(from, known, &join(2)));
            assert!(!may_ask(from, known, &join(3)));
            assert_eq!(may_ask(from, known, &Request::Leave), known);
        }
    }

    /// Cause: a peer that is refused greets again every 200 ms. Consequence: as many warnings were logged.
    /// Fix: one for each reason.
    #[test]
    fn a_refusal_is_news_once() {
        let (refused, peer, by) = (Refused::default(), Member::new(2, 1), Member::new(2, 2));
        let removed = Refusal::Removed { member: peer };
        assert!(refused.is_new(peer, &removed));
        assert!(!refused.is_new(peer, &removed));
        assert!(refused.is_new(peer, &Refusal::Replaced { member: peer, by }));
        assert!(refused.is_new(peer, &removed));
        refused.forget(peer);
        assert!(refused.is_new(peer, &removed), "in another session");
    }
}
