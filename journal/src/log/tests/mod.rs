//! Tests of the log without Raft: random histories that end in a power failure, and specific cases
//! that those histories rarely reach.

#![allow(clippy::unwrap_used, reason = "tests")]

mod cases;
#[cfg(feature = "contract")]
mod event_index;
mod history;
mod maintenance;
mod model;
#[cfg(feature = "planted")]
mod planted;
pub(crate) mod sealed_file;

use std::{
    collections::BTreeMap,
    fs,
    ops::Range,
    path::Path,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, try_join_all},
};
use parking_lot::Mutex;
use tokio::{
    sync::{mpsc, oneshot},
    time::{Instant, sleep, timeout},
};

use self::model::{Applied, Logged, Op, Verdict, entity, logged};
use super::{
    format::{
        codec::{encode_batch, encode_delete, encode_together},
        entry::{Body, Entry, LogId, OpsBuilder},
        frame::{HEADER_BYTES, Header, Kind, stamp},
        layout::{FileHeader, FileKind, segment_name},
    },
    group_log::{GroupLog, Outcome},
    node_log::{LogRequest, NodeLog},
    read::{digest::first_range, follow::Follow},
    segment::{
        active::Live,
        build::Builder,
        checkpoint_receiver::Staged,
        file_set::Files,
        footer::{PAGE_BYTES, Trailer},
        read_mode::ReadMode,
        sealed::Sealed,
    },
    state::{options::LogConfig, shared::LogContext},
    write::writer::Writer,
};
use crate::{
    __private::Inline,
    EventRecord, Journal, LogJournal,
    contract::Random,
    disk::{
        Disk, DiskFile, StdDisk,
        crash::{CrashDisk, Fault, Keep, Operation},
    },
    encryption::{Keyring, MasterKey},
    env::{Entropy, Env, Offload},
    erasure::{self, Erasure},
    error::JournalError,
    follow::{Backlog, Filter},
    id::{EntityId, Position, Seq, ShardId, Term, Timestamp},
    journal::ReplayRange,
    probe::Probe,
    record::{AppendBatch, NewEvent, Request, RequestId},
};

struct Counter(std::sync::atomic::AtomicU64);

impl Entropy for Counter {
    fn next_u64(&self) -> u64 {
        self.0.fetch_add(0x9e37_79b9_7f4a_7c15, std::sync::atomic::Ordering::Relaxed)
    }
}

pub(crate) fn env(disk: &CrashDisk, seed: u64) -> Env {
    Env {
        disk: Arc::new(disk.clone()),
        offload: Arc::new(Inline),
        entropy: Arc::new(Counter(seed.wrapping_mul(7919).into())),
        ..Env::production()
    }
}

fn config() -> LogConfig {
    LogConfig {
        shards: 2,
        segment_bytes: 16 << 10,
        merged_bytes: 64 << 10,
        unsealed_segments: 1,
        recent_bytes: 4 << 10,
        cached_heads: 8,
        ..LogConfig::new(Path::new("/log"))
    }
}

type Opened = (Arc<NodeLog>, mpsc::UnboundedReceiver<LogRequest>);

/// Returns a batch without a request, in epoch 1 and at time 0.
pub(crate) fn new_batch(entity: EntityId, expected: u64, events: Vec<NewEvent>) -> AppendBatch {
    let expected_seq = Seq(expected);
    AppendBatch {
        entity,
        epoch: Term(1),
        expected_seq,
        timestamp: Timestamp(0),
        request: None,
        events,
    }
}

async fn open(disk: &CrashDisk, seed: u64) -> Result<Opened, JournalError> {
    NodeLog::open(config(), env(disk, seed)).await
}

/// Purges applied entries whenever the log requests a release.
fn release(log: &Arc<NodeLog>, mut requests: mpsc::UnboundedReceiver<LogRequest>) {
    let log = Arc::downgrade(log);
    tokio::spawn(async move {
        while let Some(request) = requests.recv().await {
            let Some(log) = log.upgrade() else { return };
            let LogRequest::Release { shard, .. } = request else { continue };
            let group = log.group(shard);
            if let Some(applied) = group.state().applied {
                group.purge(applied);
            }
        }
    });
}

async fn append(group: &GroupLog, entries: Vec<Entry>) -> Result<(), JournalError> {
    let (done, durable) = oneshot::channel();
    group.append(entries, Box::new(move |result| drop(done.send(result))));
    durable.await.unwrap()
}

/// Appends entries and applies them.
async fn commit(group: &GroupLog, entries: &[Entry]) {
    append(group, entries.to_vec()).await.unwrap();
    group.apply(entries).await.unwrap();
}

async fn vote(group: &GroupLog, vote: u64) -> Result<(), JournalError> {
    let (done, durable) = oneshot::channel();
    let bytes = vote.to_le_bytes().to_vec().into();
    group.save_vote(bytes, Box::new(move |result| drop(done.send(result))));
    durable.await.unwrap()
}
