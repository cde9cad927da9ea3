//! The library items that several test modules use.

pub(crate) use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, Cursor},
    path::{Path, PathBuf},
    sync::{
        Arc, Mutex, MutexGuard,
        atomic::{
            AtomicBool, AtomicI64, AtomicU64, AtomicUsize,
            Ordering::{Relaxed, SeqCst},
        },
    },
    time::Duration,
};

pub(crate) use bytes::Bytes;
pub(crate) use duractor::{
    Ack, AskError, BoxError, Chunk, Client, Clock, CodecError, Command, CommitStatus, Context,
    CoordinationError, DurableState, Effect, EntityId, EntityRef, EntitySettings, Env, Event,
    EventQuery, EventSourced, Guard, Handle, Journal, JournalError, LeaderError, Leadership,
    Member, Node, NodeBuilder, NodeError, NodeId, NotReady, Occurrence, Outcome, Persist, Position,
    Projection, ProjectionError, Replace, RequestId, Resume, Seq, SessionOptions, ShardId,
    SideEffectContext, Singleton, SnapshotStore, Tenant, Timestamp, TransactionError,
    cluster::{
        Affinity, Cluster, ClusterComponents, ClusterError, ClusterState, DrainMode, RejectReason,
        WhatIf, connect::Connect, discovery::Fixed, event::ClusterEvent,
    },
    config::{Config, Loader},
    export::{Import, ImportError, Selection},
    link::{
        LinkConfig, Links, Membership, TlsFiles,
        dev::{DevCa, free_addresses},
    },
    restore::{RestoreError, RestorePlan, RestoreTarget, Restorer},
    store::{CacheOptions, Storable, Store, StoreError},
};
pub(crate) use duractor_journal::{
    AppendBatch, AppendDone, AtomicAppendCallback, Corruption, Deletions, EventRecord, Head,
    Limits, LogConfig, LogJournal, MemoryJournal, NewEvent, RecordChunks, ReplayRange, Replication,
    Role, Term, Transport,
    transport::{Channel, Priority, ProtocolVersion, memory::MemoryNetwork},
};
pub(crate) use duractor_snapshot::{
    Criteria, MemorySnapshots, Retention, Saved, Snapshot, SnapshotError,
};
pub(crate) use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, join, join_all},
};
pub(crate) use serde::{Deserialize, Serialize};
pub(crate) use serde_json::json;
pub(crate) use tempfile::TempDir;
pub(crate) use tokio::{
    sync::{Notify, mpsc},
    task::JoinHandle,
    time::{Instant, sleep, timeout},
};
pub(crate) use tracing::subscriber::DefaultGuard;
