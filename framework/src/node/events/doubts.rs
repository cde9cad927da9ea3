//! Deciding which statements to repeat to a group of subscribers. Pure.
//!
//! The subscribers of a group pass their events on to one recipient, whose last event about a
//! subject can be wrong. It may come from the other side of a partition, arrive late, or precede
//! events that were lost with their node. The node that leads the group cannot know what the others
//! have said, so it repeats the state once their subscribers have been quiet for some time.

use std::collections::{BTreeMap, BTreeSet};

use duractor_journal::NodeId;

use super::event::NodeEventKind as Kind;

/// The number of quiet rounds before a repetition.
const QUIET_ROUNDS: u8 = 10;

/// Something whose state is given by the last event about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Subject {
    Reachability(NodeId),
    Disk(NodeId),
    Health,
}

/// When a node joined a group, and how many of its events the node has handled.
pub(super) type Mark = (u64, u64);

/// The subjects about which a group's last event may be wrong, according to the group's leader.
#[derive(Default)]
pub(super) struct Doubts {
    marks: BTreeMap<NodeId, Mark>,
    subjects: BTreeSet<Subject>,
    /// The rounds until the repetition, or 0 if none is planned.
    rounds_left: u8,
}

impl Doubts {
    /// Records a node's mark, and returns whether it has changed.
    pub(super) fn update(&mut self, node: NodeId, mark: Mark) -> bool {
        self.marks.insert(node, mark) != Some(mark)
    }

    /// Forgets the nodes that are no longer members, and returns whether there were any.
    pub(super) fn forget_removed(&mut self, members: &BTreeMap<NodeId, bool>) -> bool {
        let before = self.marks.len();
        self.marks.retain(|node, _| members.contains_key(node));
        self.marks.len() < before
    }

    /// Plans a repetition that includes these subjects.
    pub(super) fn raise(&mut self, subjects: impl IntoIterator<Item = Subject>) {
        self.subjects.extend(subjects);
        self.rounds_left = QUIET_ROUNDS;
    }

    /// Records an event that the group receives on this node.
    pub(super) fn record(&mut self, node: NodeId, kind: &Kind) {
        let subject = match kind {
            Kind::NodeDown | Kind::NodeUp => Subject::Reachability(node),
            Kind::DiskFull | Kind::DiskRecovered => Subject::Disk(node),
            Kind::HealthChanged { .. } => Subject::Health,
            _ => return,
        };
        self.subjects.remove(&subject);
    }

    /// Ends a round. If the repetition is due, returns its subjects, from which the caller removes
    /// those that it repeats.
    pub(super) fn end_round(&mut self) -> Option<&mut BTreeSet<Subject>> {
        self.rounds_left = self.rounds_left.checked_sub(1)?;
        (self.rounds_left == 0).then_some(&mut self.subjects)
    }
}
