//! The faults that a [`Nemesis`](super::Nemesis) can inject, and the record of an injected one.

use std::{fmt, time::Duration};

use crate::simulator::names::named_enum;

named_enum! {
    /// A kind of fault.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub enum Fault {
        /// A node loses power and restarts after up to two seconds.
        Crash = "crash",
        /// A node's process is killed and restarts after up to two seconds.
        Kill = "kill",
        /// A node shuts down gracefully and restarts.
        Restart = "restart",
        /// A node is partitioned from one or all of the others for up to two seconds.
        Partition = "partition",
        /// Like a partition, but in one direction only.
        OneWay = "one_way",
        /// A link is delayed by up to 100 ms.
        SlowLink = "slow_link",
        /// A node neither receives nor sends anything for up to a second.
        Freeze = "freeze",
        /// A node's disk stalls for up to 300 ms.
        SlowDisk = "disk_slow",
        /// A node's clock jumps by up to an hour in either direction.
        Skew = "skew",
        /// A node's disk is full for up to two seconds, or until the node stops.
        FullDisk = "disk_full",
        /// A node's log fails to sync, which stops the log permanently. The node restarts after up
        /// to two seconds.
        FailedSync = "sync_failed",
        /// A node loses power and restarts with an empty disk. Injected only if the replication
        /// factor is at least three and the cluster is fully replicated.
        LostDisk = "disk_replaced",
    }
    pub(super) fn name;
    const ALL: [Self; 12];
}

impl Fault {
    /// Faults that are drawn separately, so that they do not change the other choices of a seed.
    pub(super) const DRAWN_LAST: [Fault; 3] = [Fault::FullDisk, Fault::FailedSync, Fault::LostDisk];

    /// Returns whether the fault makes a node unavailable for a while.
    pub(super) fn takes_down(self) -> bool {
        use Fault as F;
        matches!(self, F::Crash | F::Kill | F::Restart | F::Freeze | F::FailedSync | F::LostDisk)
    }
}

/// A fault that was injected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InjectedFault {
    /// The fault's number within the run.
    pub number: usize,
    /// Virtual time since the start of the run.
    pub at: Duration,
    /// A description of the fault.
    pub what: String,
}

impl fmt::Display for InjectedFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>8.3} s  {}", self.at.as_secs_f64(), self.what)
    }
}
