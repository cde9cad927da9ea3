//! Messages between nodes on [`Channel::Cluster`](duractor_journal::transport::Channel).
//!
//! A frame is one byte with the protocol version, followed by a message in JSON. Messages are few
//! and small, and JSON lets a release add fields that older releases ignore. The names of
//! variants and fields are part of the protocol; `released_messages.jsonl` pins them.

use std::collections::BTreeSet;

use bytes::Bytes;
use duractor_journal::{
    GroupStatus, Member, NodeId, Seq, ShardId, ShardMap, Term, shard_map::Split,
};
use serde::{Deserialize, Serialize};

use crate::cluster::{
    data_dir::counters::Counters,
    model::{
        error::RejectReason,
        load::ShardLoad,
        mirror::{MirroredEvent, Offer},
        properties::{Affinity, DrainMode, MemberReport, Times},
        view::GroupReport,
        witness::Standing,
    },
    planner::{
        balance_status::BalanceStatus,
        dry_run::{RebalancePlan, WhatIf},
        reachability::HealthSummary,
        safety_checks::DrainStatus,
    },
};

/// The newest frame version. Every version from 1 up to this one is read.
pub(crate) const VERSION: u8 = 1;

/// A cluster protocol message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub(crate) enum Message {
    /// Identifies the sender. Sent to each peer until that peer is admitted, and again whenever the
    /// sender has raised its counter.
    Hello {
        /// The cluster id stored in the sender's data directory.
        cluster_id: u64,
        /// The cluster name.
        cluster: String,
        /// Whether the sender has admitted the peer. If not, the peer should identify itself.
        #[serde(default)]
        known: bool,
        /// The sender's timeouts.
        #[serde(default)]
        times: Option<Times>,
        /// The term of the sender's shard 0, which orders lineages. `None` in the original one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lineage_term: Option<Term>,
        /// The sender's counters for the receiver. `None` from nodes that keep none.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        counters: Option<Counters>,
        /// The sender's cluster level. `None` from release 0.1.1.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        level: Option<u16>,
    },
    /// The peer is not admitted. The cluster ids show which of the two nodes is in the wrong place.
    #[serde(rename = "refused")]
    Rejected {
        /// The id of the sender's cluster.
        cluster_id: u64,
        /// The reason, with the remedy.
        #[serde(rename = "refusal")]
        rejection: RejectReason,
    },
    /// A request.
    Ask {
        /// The request id, which the response echoes.
        id: u64,
        /// The request body.
        request: Request,
    },
    /// A response.
    #[serde(rename = "answer")]
    Response {
        /// The id of the request.
        id: u64,
        /// The response body.
        reply: Reply,
    },
    /// The groups that a node leads. Sent periodically to the leader of shard 0.
    Report(Report),
    /// The rebalancing status. Sent periodically by the leader of shard 0 to all members.
    Overview(Overview),
    /// The member list. Sent to a client when it connects and whenever the list changes. Clients
    /// send nothing on this channel.
    Members {
        /// The cluster's id.
        cluster_id: u64,
        /// The number of shards.
        shards: u16,
        /// The revision of the cluster state from which the list was taken.
        revision: u64,
        /// The members, with their addresses.
        members: Vec<(Member, String)>,
        /// The splits of the initial `shards`.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        splits: Vec<Split>,
    },
    /// Asks the other of two nodes for a seat in the witness.
    InSync {
        /// The number that identifies the sender's process.
        token: u64,
        /// Whether the sender reaches its witness, and has found its seat there.
        is_seated: bool,
    },
    /// Sent periodically between two nodes with a witness.
    Standing(Standing),
    /// The sender is stopping, and its process will not claim the witness's record.
    Resigned,
}

/// A node's report on itself and on the groups that it leads.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Report {
    /// All groups that the node leads.
    pub(crate) groups: Vec<GroupReport>,
    /// The node's report about itself.
    #[serde(default)]
    pub(crate) about: Option<MemberReport>,
    /// The load on the shards that the node leads.
    #[serde(default)]
    pub(crate) loads: Vec<ShardLoad>,
    /// The sender's shard map, if it has a split that its cluster state lacks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) map: Option<ShardMap>,
    /// The members that the sender does not reach, in place of [`MemberReport::reaches`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) misses: Option<Vec<Member>>,
    /// The replicas that the sender knows to be unable to acknowledge writes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) impaired: Vec<(ShardId, Member)>,
    /// How late the sender's tasks run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) task_delay_ms: Option<u64>,
    /// The members to which the sender's link cannot keep up with replication.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) slow_links: BTreeSet<Member>,
}

/// The rebalancing status, as published by the leader of shard 0.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Overview {
    /// The leader's term.
    pub(crate) term: Term,
    /// The status.
    pub(crate) status: Box<BalanceStatus>,
    /// The members' health, in place of [`BalanceStatus::sights`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) health: Option<HealthSummary>,
    /// Set if some members must mirror shard 0 instead of replicating it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) mirror: Option<Offer>,
}

impl Overview {
    /// Moves the members' health into the status.
    pub(crate) fn expanded(mut self) -> Self {
        if let Some(health) = self.health.take() {
            self.status.sights = health.expand();
        }
        self
    }
}

/// A request from one node to another.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "ask", rename_all = "kebab-case")]
pub(crate) enum Request {
    /// Asks which cluster the receiver belongs to.
    Which,
    /// Asks to join the cluster.
    Join {
        /// The joining node's number.
        node: NodeId,
        /// The joining node's address.
        address: String,
        /// A random token for this attempt, so that a retry gets the same response.
        token: u64,
        /// The node's report about itself.
        #[serde(default)]
        about: Option<MemberReport>,
        /// Whether to reject the request if it would replace a member's disk.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        only_if_new: bool,
    },
    /// Reports the sender's current address.
    Moved {
        /// The new address.
        address: String,
    },
    /// Asks to leave the cluster.
    Leave,
    /// Removes a dead node.
    Remove {
        /// The node to remove.
        node: NodeId,
        /// Whether to remove the node even if it is up.
        force: bool,
        /// The reason, recorded for later reference.
        reason: String,
    },
    /// Asks whether a member still belongs to the cluster.
    #[serde(rename = "standing")]
    MembershipStatus {
        /// The member to look up.
        member: Member,
    },
    /// Instructs a group's leader to change the group.
    Order {
        /// The revision of the cluster state on which the order is based.
        revision: u64,
        /// The group.
        shard: ShardId,
        /// The change to make.
        order: Order,
        /// The group's state when the order was decided.
        #[serde(default)]
        basis: Option<Basis>,
        /// Set for a leadership transfer requested by an operator instead of the planner: the
        /// number of nodes that may still forward the request. The group's leader first checks that
        /// the target is fit to lead.
        #[serde(default)]
        hops: Option<u8>,
    },
    /// Instructs a group's leader to cancel a change, if no part of it has taken effect yet.
    CallOff {
        /// The group.
        shard: ShardId,
        /// Whether to keep the replicas that were started for the change. A release that omits this
        /// field drops them itself.
        #[serde(default)]
        keep: bool,
    },
    /// Performs an operator's request.
    Operate {
        /// The operation.
        operation: Operation,
        /// The reason, recorded for later reference.
        reason: String,
    },
    /// Asks for a dry run of rebalancing.
    Forecast {
        /// The hypothetical change.
        what_if: WhatIf,
    },
    /// Asks the receiver whether a member responds to it.
    Probe {
        /// The member to probe.
        member: Member,
    },
    /// Asks for the progress of a node's drain.
    Draining {
        /// The node being drained.
        node: NodeId,
    },
    /// Carries a [`NodeQuery`](super::queries::NodeQuery).
    Query {
        /// The query's name.
        name: String,
        /// The query, as JSON.
        body: String,
    },
    /// Asks a node that is not a member what it is about to do.
    Intent,
    /// Asks for the events of the mirrored streams.
    Mirror {
        /// The last event that the sender has of each stream.
        after: Vec<Seq>,
    },
}

/// What a node that is not a member is about to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "is", rename_all = "kebab-case")]
pub(crate) enum Intent {
    /// The node's directory is empty, and its process has not seen a cluster.
    Empty {
        /// The node's `cluster.bootstrap_expect`.
        expect: u32,
        /// A random number that identifies the process.
        token: u64,
    },
    /// The node knows that a cluster exists, and wants to join it.
    Join,
    /// An operator told the node to form a cluster.
    Bootstrap,
}

/// The state of a group on which a step was decided.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Basis {
    /// The group's term.
    pub(crate) term: Term,
    /// The voters.
    pub(crate) voters: BTreeSet<Member>,
    /// The learners.
    pub(crate) learners: BTreeSet<Member>,
}

impl Basis {
    pub(crate) fn of(group: &GroupReport) -> Self {
        let (voters, learners) = (group.voters.clone(), group.learners.clone());
        Self { term: group.term, voters, learners }
    }

    /// Checks that the group's term and members are unchanged.
    pub(crate) fn check(&self, group: &GroupStatus) -> Result<(), RejectReason> {
        let reason = if group.term != self.term {
            format!(
                "the group is in term {}, but the step was planned in {}",
                group.term, self.term
            )
        } else if group.voters != self.voters || group.learners != self.learners {
            "the group's voters or learners have changed".to_owned()
        } else {
            return Ok(());
        };
        Err(RejectReason::Stale { shard: group.shard, reason })
    }
}

/// An operator's request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "do", rename_all = "kebab-case")]
pub(crate) enum Operation {
    /// Drains a node.
    Drain {
        /// The node to drain.
        node: NodeId,
        /// What to move off the node.
        mode: DrainMode,
    },
    /// Returns a drained node to service.
    Resume {
        /// The node to resume.
        node: NodeId,
    },
    /// Pauses rebalancing.
    Pause,
    /// Pauses rebalancing and cancels the moves in progress.
    Cancel,
    /// Resumes rebalancing.
    Unpause,
    /// Selects round-robin or hash-based shard placement.
    Modulo {
        /// Whether to use round-robin placement.
        on: bool,
    },
    /// Sets whether nodes with the newest version are preferred as leaders.
    PreferNewest {
        /// Whether to prefer them.
        on: bool,
    },
    /// Sets a shard's placement affinity.
    Bind {
        /// The shard.
        shard: ShardId,
        /// The preferred nodes, or `None` for no preference.
        affinity: Option<Affinity>,
    },
    /// Sets a shard's preferred leader.
    PreferLeader {
        /// The shard.
        shard: ShardId,
        /// The preferred leader, or `None` for no preference.
        node: Option<NodeId>,
    },
    /// Sets the replication factor. Sent only if all peers are of version 2.
    Replication {
        /// The number of nodes that store each event.
        factor: u8,
    },
    /// Splits a shard, unless it is already deeper than `depth`.
    Split { shard: ShardId, depth: u32 },
}

/// An instruction from the leader of shard 0 to the leader of a group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "order", rename_all = "kebab-case")]
pub(crate) enum Order {
    /// Changes the group's membership.
    Members {
        /// The new voters.
        voters: Vec<Member>,
        /// The new learners.
        learners: Vec<Member>,
    },
    /// Transfers leadership.
    Transfer {
        /// The new leader.
        to: Member,
    },
    /// Splits the shard, unless there are already more than `shards` shards.
    Split { shards: u16 },
}

/// A response to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "reply", rename_all = "kebab-case")]
pub(crate) enum Reply {
    /// The response to `Which`.
    Cluster {
        /// The cluster's id.
        cluster_id: u64,
        /// The cluster's name.
        cluster: String,
    },
    /// The response to an accepted `Join`.
    Welcome {
        /// The cluster's id.
        cluster_id: u64,
        /// The incarnation that the joining node must use.
        incarnation: u32,
        /// The number of shards.
        shards: u16,
        /// The members, with their addresses.
        members: Vec<(Member, String)>,
    },
    /// The response to `MembershipStatus`.
    #[serde(rename = "standing")]
    MembershipStatus {
        /// Whether the member has not been removed.
        present: bool,
    },
    /// The response to `Probe`.
    Probed {
        /// Whether the probed member responded.
        #[serde(rename = "answers")]
        responds: bool,
    },
    /// The response to `RebalancePlan`.
    Forecast {
        /// The moves that would be made.
        forecast: RebalancePlan,
    },
    /// The response to `Draining`.
    Draining {
        /// The progress, or `None` if the node is not being drained.
        status: Option<DrainStatus>,
    },
    /// The response to all other requests: the operation has completed or started.
    Done,
    /// The request was rejected.
    #[serde(rename = "refused")]
    Rejected {
        /// The reason.
        #[serde(rename = "refusal")]
        rejection: RejectReason,
    },
    /// The response to `Query`.
    Queried {
        /// The reply, as JSON.
        body: String,
    },
    /// The response to `Intent`.
    Intent {
        /// The receiver's intent.
        intent: Intent,
    },
    /// The response to `Mirror`.
    Mirrored {
        /// The next events of each stream.
        streams: Vec<Vec<MirroredEvent>>,
        /// Whether they reach the ends of the streams.
        is_last: bool,
    },
}

impl Reply {
    /// Returns a rejection as an error.
    pub(crate) fn into_result(self) -> Result<Self, RejectReason> {
        match self {
            Self::Rejected { rejection } => Err(rejection),
            reply => Ok(reply),
        }
    }
}

/// Encodes a message as a frame.
pub(crate) fn encode(message: &Message) -> Bytes {
    let mut frame = vec![VERSION];
    // Serializing plain structs cannot fail. If it did, the receiver would reject the empty
    // message.
    if serde_json::to_writer(&mut frame, message).is_err() {
        frame.truncate(1);
    }
    frame.into()
}

/// Decodes a frame into a message.
pub(crate) fn decode(frame: &[u8]) -> Result<Message, String> {
    match frame.split_first() {
        Some((version, json)) if (1..=VERSION).contains(version) => {
            read(json).map_err(|error| error.to_string())
        }
        Some((version, _)) => Err(format!(
            "the peer uses cluster protocol version {version}, but this node supports \
             versions 1 to {VERSION}"
        )),
        None => Err("empty frame".into()),
    }
}

/// Parses a message. Nearly all messages are reports and overviews, which are large. They are
/// parsed directly, because serde first buffers an internally tagged enum in a tree.
fn read(json: &[u8]) -> serde_json::Result<Message> {
    if json.starts_with(br#"{"type":"report","#) {
        serde_json::from_slice(json).map(Message::Report)
    } else if json.starts_with(br#"{"type":"overview","#) {
        serde_json::from_slice(json).map(Message::Overview)
    } else {
        serde_json::from_slice(json)
    }
}

/// Fuzz target: any message that decodes must survive a round trip.
#[cfg(feature = "fuzzing")]
pub(crate) fn any_bytes(data: &[u8]) {
    if let Ok(message) = decode(data) {
        assert_eq!(decode(&encode(&message)), Ok(message));
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    /// Returns whether `new` has everything that `old` has. Releases ignore additional fields.
    fn extends(new: &Value, old: &Value) -> bool {
        match (new, old) {
            (Value::Object(new), Value::Object(old)) => {
                old.iter().all(|(name, old)| new.get(name).is_some_and(|new| extends(new, old)))
            }
            (Value::Array(new), Value::Array(old)) => {
                new.len() == old.len() && new.iter().zip(old).all(|(new, old)| extends(new, old))
            }
            _ => new == old,
        }
    }

    /// The JSON names of variants and fields stay fixed, so that different releases can read each
    /// other's messages.
    #[test]
    fn released_messages_are_read_and_written_unchanged() {
        for line in include_str!("released_messages.jsonl").lines() {
            let message = decode(&[b"\x01", line.as_bytes()].concat());
            let frame = encode(&message.unwrap_or_else(|error| panic!("{line}: {error}")));
            assert_eq!(frame[0], 1);
            let written: Value = serde_json::from_slice(&frame[1..]).unwrap();
            let released = serde_json::from_str(line).unwrap();
            assert!(extends(&written, &released), "{line} became {written}");
        }
    }

    #[test]
    fn replication_messages_match_golden_bytes() {
        let operation = Operation::Replication { factor: 5 };
        let request = Request::Operate { operation, reason: "r".into() };
        let golden =
            r#"{"ask":"operate","operation":{"do":"replication","factor":5},"reason":"r"}"#;
        assert_eq!(serde_json::to_string(&request).unwrap(), golden);
        let rejections = [
            RejectReason::InvalidReplication { factor: 0 },
            RejectReason::OlderRelease { node: NodeId(2) },
        ];
        let golden =
            r#"[{"why":"invalid-replication","factor":0},{"why":"older-release","node":2}]"#;
        assert_eq!(serde_json::to_string(&rejections).unwrap(), golden);
    }

    #[test]
    fn compact_reachability_matches_golden_bytes() {
        let report = concat!(
            "\x01",
            r#"{"type":"report","groups":[],"about":null,"loads":[],"#,
            r#""misses":[{"node":2,"incarnation":1}]}"#
        );
        assert_eq!(encode(&decode(report.as_bytes()).unwrap()), report);
        let health = Some(HealthSummary::default());
        let overview = Overview { term: Term(7), status: Box::default(), health, mirror: None };
        let golden =
            br#","health":{"joined":[],"others":[],"unreachable":[],"broken":[],"unhealthy":[]}}"#;
        assert!(encode(&Message::Overview(overview)).ends_with(golden));
    }

    #[test]
    fn intents_match_golden_bytes() {
        let check = |message: Message, json: &str| {
            let golden = [b"\x01", json.as_bytes()].concat();
            assert_eq!(encode(&message), golden);
            assert_eq!(decode(&golden), Ok(message));
        };
        let ask = Message::Ask { id: 1, request: Request::Intent };
        check(ask, r#"{"type":"ask","id":1,"request":{"ask":"intent"}}"#);
        for (intent, json) in [
            (Intent::Empty { expect: 3, token: 7 }, r#"{"is":"empty","expect":3,"token":7}"#),
            (Intent::Join, r#"{"is":"join"}"#),
            (Intent::Bootstrap, r#"{"is":"bootstrap"}"#),
        ] {
            let json = format!(
                r#"{{"type":"answer","id":1,"reply":{{"reply":"intent","intent":{json}}}}}"#
            );
            check(Message::Response { id: 1, reply: Reply::Intent { intent } }, &json);
        }
    }

    #[test]
    fn messages_round_trip() {
        let member = Member::new(2, 3);
        let group = GroupReport {
            shard: ShardId(4),
            leader: member,
            term: duractor_journal::Term(9),
            voters: [member].into(),
            learners: [Member::new(1, 1)].into(),
            changing: true,
            executing: false,
            last_index: Some(u64::MAX),
            replicated: vec![(member, None)],
            copied: vec![(member, 1)],
        };
        let order = Order::Members { voters: vec![member], learners: vec![] };
        let times = Some(Times::of(&crate::config::Config::default()));
        let rejection =
            RejectReason::WouldBreakQuorum { node: NodeId(1), shards: vec![ShardId(0)] };
        for message in [
            Message::Hello {
                level: None,
                cluster_id: u64::MAX,
                cluster: "c".into(),
                known: true,
                times,
                lineage_term: None,
                counters: Some(Counters { own: 2, heard: 1 }),
            },
            Message::Ask {
                id: 1,
                request: Request::Order {
                    revision: 2,
                    shard: ShardId(3),
                    order,
                    basis: Some(Basis::of(&group)),
                    hops: Some(1),
                },
            },
            Message::Ask {
                id: 1,
                request: Request::Operate {
                    operation: Operation::Bind {
                        shard: ShardId(1),
                        affinity: Some(Affinity::Nodes(vec![NodeId(1)])),
                    },
                    reason: "r".into(),
                },
            },
            Message::Ask { id: 1, request: Request::Which },
            Message::Response { id: 1, reply: Reply::Rejected { rejection } },
            Message::Report(Report {
                groups: vec![group],
                misses: Some(vec![member]),
                slow_links: [member].into(),
                ..Report::default()
            }),
            Message::Overview(Overview {
                mirror: None,
                term: Term(7),
                status: Box::default(),
                health: Some(HealthSummary::default()),
            }),
            Message::Members {
                cluster_id: 1,
                shards: 12,
                splits: Vec::new(),
                revision: 3,
                members: vec![(member, "a:1".into())],
            },
        ] {
            assert_eq!(decode(&encode(&message)), Ok(message));
        }
    }

    /// A step must not undo changes made to its group after the step was decided.
    #[test]
    fn step_based_on_stale_group_state_is_rejected() {
        let mut group = GroupStatus::outside(ShardId(4));
        group.term = Term(7);
        group.voters = [Member::new(1, 1), Member::new(2, 1)].into();
        let (voters, learners) = (group.voters.clone(), group.learners.clone());
        let basis = Basis { term: Term(7), voters, learners };
        assert_eq!(basis.check(&group), Ok(()));
        let changes: [fn(&mut GroupStatus); 3] = [
            |group| group.term = Term(8),
            |group| assert!(group.voters.insert(Member::new(3, 1))),
            |group| assert!(group.learners.insert(Member::new(3, 1))),
        ];
        for change in changes {
            let mut group = group.clone();
            change(&mut group);
            let result = basis.check(&group);
            assert!(
                matches!(result, Err(RejectReason::Stale { shard: ShardId(4), .. })),
                "{result:?}"
            );
        }
    }

    #[test]
    fn unknown_versions_and_malformed_frames_are_rejected() {
        assert!(decode(b"").is_err());
        assert!(decode(b"\x02{}").expect_err("version 2").contains("version 2"));
        assert!(decode(b"\x01{\"type\":\"nonsense\"}").is_err());
        let newer = b"\x01{\"type\":\"hello\",\"cluster_id\":1,\"cluster\":\"c\",\"more\":1}";
        assert!(decode(newer).is_ok(), "a newer release may add fields");
        let older = b"\x01{\"type\":\"report\",\"groups\":[]}";
        let less = Message::Report(Report::default());
        assert_eq!(decode(older).as_ref(), Ok(&less), "an older release may omit fields");
        let reordered = b"\x01{\"groups\":[],\"type\":\"report\"}";
        assert_eq!(decode(reordered), Ok(less), "the type need not come first");
        let older = b"\x01{\"type\":\"ask\",\"id\":1,\"request\":{\"ask\":\"join\",\"node\":2,\
            \"address\":\"a:1\",\"token\":3}}";
        assert!(decode(older).is_ok(), "an older release may omit fields from a join request");
    }

    #[test]
    fn request_for_a_seat_matches_golden_bytes() {
        let golden = b"\x01{\"type\":\"in-sync\",\"token\":7,\"is_seated\":true}";
        let message = Message::InSync { token: 7, is_seated: true };
        assert_eq!(encode(&message), golden[..]);
        assert_eq!(decode(golden), Ok(message));
    }

    #[test]
    fn standing_matches_golden_bytes() {
        let golden =
            b"\x01{\"type\":\"standing\",\"is_alone\":true,\"is_in_sync\":true,\"is_unfit\":false,\
              \"max_gap_ms\":9}";
        let message = Message::Standing(Standing {
            is_alone: true,
            is_in_sync: true,
            is_unfit: false,
            max_gap_ms: 9,
        });
        assert_eq!(decode(b"\x01{\"type\":\"resigned\"}"), Ok(Message::Resigned));
        assert_eq!(encode(&message), golden[..]);
        assert_eq!(decode(golden), Ok(message));
    }

    #[test]
    fn conditional_join_matches_golden_bytes() {
        let (node, address) = (NodeId(2), "a:1".to_owned());
        let request = Request::Join { node, address, token: 7, about: None, only_if_new: true };
        assert_eq!(
            serde_json::to_string(&request).expect("encodes"),
            r#"{"ask":"join","node":2,"address":"a:1","token":7,"about":null,"only_if_new":true}"#
        );
        let rejection = serde_json::to_string(&RejectReason::WouldReplaceDisk { node });
        assert_eq!(rejection.expect("encodes"), r#"{"why":"would-replace-disk","node":2}"#);
    }
}
