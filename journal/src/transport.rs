//! The `Transport` trait, an injectable dependency that carries frames between the nodes of a
//! cluster.
//!
//! Production uses mutual TLS links (in the `duractor` crate), and simulations use a simulated
//! network. Delivery is at most once, so a sender that needs a response must retry. Within one
//! session, frames of the same priority that arrive do so in the order in which they were sent.

use std::{fmt, str::FromStr, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[cfg(feature = "contract")]
pub mod contract;
pub mod memory;

/// A node's number within its cluster, chosen by the operator. It must be at least 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(pub u32);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A node together with a specific disk: the unit that votes in a Raft group. A node that has lost
/// its disk rejoins with the next incarnation, because it no longer remembers its earlier votes and
/// acknowledgements.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Member {
    /// The node.
    pub node: NodeId,
    /// The generation of the node's disk, starting at 1.
    pub incarnation: u32,
}

impl Member {
    /// The placeholder incarnation of a node that has not joined yet. It is shown as `joining`.
    #[doc(hidden)]
    pub const JOINING: u32 = u32::MAX;

    /// Creates a member. Incarnations start at 1.
    #[must_use]
    pub const fn new(node: u32, incarnation: u32) -> Self {
        Self { node: NodeId(node), incarnation }
    }

    /// Converts the member to a number, preserving the ordering.
    #[must_use]
    pub const fn to_u64(self) -> u64 {
        ((self.node.0 as u64) << 32) | self.incarnation as u64
    }

    /// The inverse of [`to_u64`](Self::to_u64).
    #[must_use]
    pub const fn from_u64(number: u64) -> Self {
        Self { node: NodeId((number >> 32) as u32), incarnation: number as u32 }
    }
}

impl fmt::Display for Member {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.incarnation {
            Self::JOINING => write!(f, "{}.joining", self.node),
            incarnation => write!(f, "{}.{incarnation}", self.node),
        }
    }
}

/// The error for a string that is not a valid [`Member`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{0:?} is not a valid member: expected a node number, a dot and an incarnation, such as 2.1"
)]
pub struct InvalidMember(String);

impl FromStr for Member {
    type Err = InvalidMember;

    fn from_str(text: &str) -> Result<Self, InvalidMember> {
        let parse = || {
            let (node, incarnation) = text.split_once('.')?;
            let incarnation = match incarnation {
                "joining" => Self::JOINING,
                number => number.parse().ok()?,
            };
            Some(Member::new(node.parse().ok()?, incarnation))
        };
        parse()
            .filter(|m| m.node.0 > 0 && m.incarnation > 0)
            .ok_or_else(|| InvalidMember(text.into()))
    }
}

/// The priority of a frame. Each priority is ordered independently, and a frame waits for at most
/// one lower-priority frame: the one that is already being sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Priority {
    /// Small frames: heartbeats, votes and responses.
    Control,
    /// Log entries, and small commands and replies.
    Data,
    /// Checkpoints, snapshots, and large commands and replies. These use the remaining capacity.
    Bulk,
}

/// The subsystem that a frame belongs to. Each subsystem of a node listens on its own channel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Channel {
    /// The journal's Raft groups.
    Journal = 1,
    /// Cluster formation and membership changes.
    Cluster = 2,
    /// Snapshots of entities.
    Snapshots = 3,
    /// Commands to entities.
    Entities = 4,
    /// Calls to the cluster's leader.
    Leader = 5,
}

impl Channel {
    /// Returns the channel with this number, if there is one.
    #[must_use]
    pub fn from_u8(number: u8) -> Option<Self> {
        [Self::Journal, Self::Cluster, Self::Snapshots, Self::Entities, Self::Leader]
            .into_iter()
            .find(|channel| *channel as u8 == number)
    }
}

/// The version of the protocols that two nodes use with each other: the highest that both support.
///
/// A node sends a message only to peers whose version includes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ProtocolVersion(pub u16);

impl ProtocolVersion {
    /// The protocols of release 0.1.1.
    pub const V7: Self = Self(7);
    /// The lowest version that this release supports.
    pub const OLDEST: Self = Self::V7;
    /// The highest version that this release supports.
    pub const CURRENT: Self = Self::V7;
}

/// The reason that a frame was not accepted. The frame was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum SendError {
    /// There is currently no session with the peer.
    #[error("there is no link to the peer")]
    NotConnected,
    /// The limit on bytes in flight to the peer has been reached. Retry later.
    #[error("the link to the peer is full")]
    Full,
    /// The frame is longer than [`Transport::max_frame_bytes`].
    #[error("frame has {bytes} bytes, but the limit is {limit}")]
    TooLarge {
        /// The frame's length in bytes.
        bytes: usize,
        /// The maximum length in bytes.
        limit: usize,
    },
}

/// An event on a transport.
///
/// A session is the lifetime of one connection. Sessions are numbered, and a peer has at most one
/// at a time. `Up` precedes all frames of a session, and `Down` follows them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// A peer became reachable.
    Up {
        /// The peer.
        peer: Member,
        /// The session that started.
        session: u64,
    },
    /// A peer became unreachable, because the connection broke or was silent for too long.
    Down {
        /// The peer.
        peer: Member,
        /// The session that ended.
        session: u64,
    },
    /// A frame arrived.
    Frame {
        /// The sender.
        from: Member,
        /// The session in which the frame arrived.
        session: u64,
        /// The frame's contents.
        frame: Bytes,
    },
}

/// A handler for transport events. It is called sequentially for each peer and priority, and must
/// be fast and must not block.
pub trait Receiver: Send + Sync + 'static {
    /// Handles an event.
    fn event(&self, event: Event);

    /// Like [`event`](Self::event). A receiver that only queues the event keeps `pending` until it
    /// has handled it, so that the transport can hold back the sender meanwhile.
    fn event_with(&self, event: Event, pending: Box<dyn Send>) {
        self.event(event);
        drop(pending);
    }
}

/// A transport for sending frames to other nodes. See the module documentation for its guarantees.
pub trait Transport: Send + Sync + 'static {
    /// Returns this node's identity.
    fn me(&self) -> Member;

    /// Returns the maximum frame length in bytes, which is at least 64 MiB for [`Priority::Data`]
    /// and [`Priority::Bulk`].
    fn max_frame_bytes(&self) -> usize;

    /// Sends a frame at most once, without blocking. `Ok` means only that the frame was accepted.
    ///
    /// # Errors
    ///
    /// Returns [`SendError`] if the peer is not connected, the link is full or the frame is too
    /// large. The frame has then not been sent.
    fn send(
        &self,
        to: Member,
        channel: Channel,
        class: Priority,
        frame: Bytes,
    ) -> Result<(), SendError>;

    /// Sets the receiver for a channel, replacing any previous one. The receiver is notified
    /// immediately of peers that are already up. A receiver must not call this while it is handling
    /// an event.
    fn listen(&self, channel: Channel, receiver: Arc<dyn Receiver>);

    /// Maintains a link to the node at `address` (`host:port`) until [`forget`](Self::forget) is
    /// called. The `Up` event identifies that node.
    fn reach(&self, address: &str);

    /// Drops the link requested by [`reach`](Self::reach).
    fn forget(&self, address: &str);

    /// Returns the currently reachable peers in sorted order.
    fn peers(&self) -> Vec<Member>;

    /// Returns the protocol version of the session with `peer`.
    ///
    /// Both sides report the same version. It is valid by the time that [`Event::Up`] is delivered,
    /// and does not change during the session. A receiver may call this while it handles an event.
    ///
    /// The default is [`ProtocolVersion::OLDEST`], which every peer understands. The result is
    /// unspecified if there is no session.
    fn version(&self, peer: Member) -> ProtocolVersion {
        let _ = peer;
        ProtocolVersion::OLDEST
    }

    /// Returns the phi accrual suspicion level of a connected peer: 10^-phi is the probability that
    /// a live peer would be silent for this long. Returns `None` if there is no link or no
    /// measurement.
    fn phi(&self, peer: Member) -> Option<f64> {
        let _ = peer;
        None
    }
}

/// A transport for a single node, which has no peers.
#[derive(Debug, Clone, Copy)]
pub struct NoPeers(
    /// This node.
    pub Member,
);

impl Transport for NoPeers {
    fn me(&self) -> Member {
        self.0
    }

    fn max_frame_bytes(&self) -> usize {
        64 << 20
    }

    fn send(&self, _: Member, _: Channel, _: Priority, _: Bytes) -> Result<(), SendError> {
        Err(SendError::NotConnected)
    }

    fn listen(&self, _: Channel, _: Arc<dyn Receiver>) {}

    fn reach(&self, _: &str) {}

    fn forget(&self, _: &str) {}

    fn peers(&self) -> Vec<Member> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn joining_member_is_shown_without_its_placeholder_incarnation() {
        let joining = Member::new(2, Member::JOINING);
        assert_eq!(joining.to_string(), "2.joining");
        assert_eq!("2.joining".parse(), Ok(joining));
        assert_eq!("2.4294967295".parse(), Ok(joining));
    }
}
