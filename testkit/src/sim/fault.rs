//! The faults that a [`Nemesis`](super::Nemesis) can inject, and the record of an injected one.

use std::{fmt, time::Duration};

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fault {
    /// A node loses power, and starts again after up to two seconds.
    Crash,
    /// A node's process is killed, and starts again after up to two seconds.
    Kill,
    /// A node is shut down in good order, and starts again.
    Restart,
    /// A node is cut off from all others, or from one of them, for up to two seconds.
    Partition,
    /// As a partition, in one direction only.
    OneWay,
    /// A link is slow, by up to 100 ms.
    SlowLink,
    /// No other node reaches a node or hears of it for up to a second.
    Freeze,
    /// A node's disk does not answer for up to 300 ms.
    SlowDisk,
    /// A node's clock jumps, by up to an hour in either direction.
    Skew,
    /// A node's disk is full for up to two seconds, or until the node ends.
    FullDisk,
    /// A node's log fails to sync, which stops it for good. The node starts again after up to two seconds.
    FailedSync,
    /// A node loses power and its disk, and comes back with an empty one: only where each event is on three
    /// disks, and every node has what it should.
    LostDisk,
}

impl Fault {
    /// All of them.
    pub const ALL: [Fault; 12] = [
        Fault::Crash,
        Fault::Kill,
        Fault::Restart,
        Fault::Partition,
        Fault::OneWay,
        Fault::SlowLink,
        Fault::Freeze,
        Fault::SlowDisk,
        Fault::Skew,
        Fault::FullDisk,
        Fault::FailedSync,
        Fault::LostDisk,
    ];

    /// Those that there were not from the start.
    const LATER: [Fault; 3] = [Fault::FullDisk, Fault::FailedSync, Fault::LostDisk];

    /// Whether a node cannot be asked for a while.
    fn takes_down(self) -> bool {
        use Fault as F;
        matches!(self, F::Crash | F::Kill | F::Restart | F::Freeze | F::FailedSync | F::LostDisk)
    }

    fn name(self) -> &'static str {
        match self {
            Fault::Crash => "crash",
            Fault::Kill => "kill",
            Fault::Restart => "restart",
            Fault::Partition => "partition",
            Fault::OneWay => "one_way",
            Fault::SlowLink => "slow_link",
            Fault::Freeze => "freeze",
            Fault::SlowDisk => "disk_slow",
            Fault::Skew => "skew",
            Fault::FullDisk => "disk_full",
            Fault::FailedSync => "sync_failed",
            Fault::LostDisk => "disk_replaced",
        }
    }
}

/// A fault that struck.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Struck {
    /// Its number among the faults of the run.
    pub number: usize,
    /// When, counted from the begin of the run.
    pub at: Duration,
    /// What it was.
    pub what: String,
}

impl fmt::Display for Struck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:>8.3} s  {}", self.at.as_secs_f64(), self.what)
    }
}
