//! The library and simulator items that several scenarios use. Items of the scenarios themselves
//! are imported by name, so that the import cycle test sees them.

pub(crate) use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
    time::Duration,
};

pub(crate) use duractor::{
    AskError, BoxError, Command, Context, Effect, EntitySettings, Event, EventSourced, Handle,
    Node, NodeBuilder, Persist, coordination::CoordinationError, sometimes,
};
pub(crate) use duractor_journal::{
    Ack, AppendBatch, Appended, CommitStatus, EntityId, Env, EventRecord, Journal, JournalError,
    LogConfig, LogJournal, Member, NewEvent, NodeId, Position, RecordChunks, ReplayRange,
    RequestId, Role, Seq, ShardId, Term, Timestamp,
    encryption::{Keyring, MasterKey},
};
pub(crate) use duractor_snapshot::{
    Criteria, RedbSnapshots, Retention, SnapshotError, SnapshotOptions, SnapshotStore,
};
pub(crate) use duractor_testkit::{
    __private::{
        client::connect_client,
        machines::{Boot, LOG, Machines, Process, Site, shard_map},
        recorder::Recorder,
        report::{Checked, Report, Trace, Violation, violated, watched},
    },
    disk::{DiskFaults, SimDisk},
    env::{SIM_START, SimEnv, paused_runtime, run_sim},
    network::{NetConfig, SimNetwork, Stop},
    rng::{Rng, mix},
};
pub(crate) use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, join_all},
};
pub(crate) use parking_lot::{Mutex, MutexGuard};
pub(crate) use serde::{Deserialize, Serialize};
pub(crate) use tokio::{
    task::JoinSet,
    time::{Instant, sleep, timeout},
};

pub(crate) use super::macros::{commands, handler};
pub(crate) use crate::scenarios::{
    faults::downtime_ms,
    frames::{Frame, frames, is_log},
};
