//! The library and simulator items that several scenarios use. Items of the scenarios themselves
//! are imported by name, so that the import cycle test sees them.

pub(super) use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{
        Arc, MutexGuard,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

pub(super) use duractor::{
    AskError, BoxError, Command, Context, CoordinationError, Effect, EntitySettings, Event,
    EventSourced, Handle, Node, NodeBuilder, Persist, sometimes,
};
pub(super) use duractor_journal::{
    Ack, AppendBatch, Appended, CommitStatus, EntityId, Env, EventRecord, Journal, JournalError,
    LogConfig, LogJournal, Member, NewEvent, NodeId, Position, RecordChunks, ReplayRange,
    RequestId, Role, Seq, ShardId, Term, Timestamp,
    encryption::{Keyring, MasterKey},
};
pub(super) use duractor_snapshot::{
    Criteria, RedbSnapshots, Retention, SnapshotError, SnapshotOptions, SnapshotStore,
};
pub(super) use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, join_all},
};
pub(super) use serde::{Deserialize, Serialize};
pub(super) use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

pub(super) use super::macros::{commands, handler};
pub(super) use crate::simulator::{
    disk::{DiskFaults, SimDisk},
    env::{SIM_START, SimEnv, paused_runtime, run_sim},
    faults::{LOG, downtime_ms},
    frames::{Frame, frames, is_log},
    lock::Lock,
    machines::{Boot, Machines, Process, Site},
    network::{NetConfig, SimNetwork, Stop},
    recorder::Recorder,
    report::{Checked, Report, Trace, Violation, violated, watched},
    rng::{Rng, mix},
    splits::{self, has_splits},
};
