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
    AskError, BoxError, Chunk, Client, Command, CommitStatus, Context, DurableState, Effect,
    EntityId, EntityRef, EntitySettings, Env, Event, EventSourced, Handle, Journal, Node,
    NodeBuilder, NodeError, Outcome, Persist, Projection, Replace, RequestId, Seq, Singleton,
    Timestamp, TransactionError,
    cluster::{
        Affinity, Cluster, ClusterComponents, ClusterError, ClusterState, DrainMode, Member,
        NodeId, NotReady, RejectReason, WhatIf, connect::Connect, discovery::Fixed,
        event::ClusterEvent,
    },
    codec::CodecError,
    config::{Config, Loader},
    coordination::{CoordinationError, Guard, LeaderError, Leadership, Occurrence, SessionOptions},
    entities::SideEffectContext,
    export::{Import, ImportError, Selection},
    link::{
        LinkConfig, Links, Membership, TlsFiles,
        dev::{DevCa, free_addresses},
    },
    projection::{ProjectionError, Resume},
    query::EventQuery,
    restore::{RestoreError, RestorePlan, RestoreTarget, Restorer},
    storage::{Ack, Clock, JournalError, Position, ShardId, SnapshotStore},
    store::{CacheOptions, Storable, Store, StoreError},
    tenant::Tenant,
};
pub(crate) use duractor_journal::{
    AppendBatch, AppendDone, AtomicAppendCallback, Corruption, EventRecord, Head, Limits,
    LogConfig, LogJournal, MemoryJournal, NewEvent, RecordChunks, ReplayRange, Replication, Role,
    Term, Transport,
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
