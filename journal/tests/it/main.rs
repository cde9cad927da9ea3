//! All integration tests in one binary, so that it is built once and tests from all files run in
//! parallel.

#![allow(clippy::unwrap_used, reason = "tests")]

mod contract_catches;
mod log_contract;
mod log_encryption;
mod log_files;
mod log_split;
mod memory_contract;
mod memory_hooks;
mod transport_catches;
mod transport_memory;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs, io,
    path::{Path, PathBuf},
    process::Command,
    sync::{
        Arc, Mutex,
        atomic::{
            AtomicBool, AtomicU64, AtomicUsize,
            Ordering::{self, SeqCst},
        },
    },
    time::Duration,
};

use duractor_journal::{
    Ack, AppendBatch, AppendDone, Appended, AtomicAppendCallback, Deletions, EntityId, Env,
    EventRecord, Head, Journal, JournalError, Limits, LogConfig, LogJournal, LogReader, Member,
    MemoryJournal, NewEvent, OnDisk, Parts, PastEnd, Pending, Position, RecordChunks, ReplayRange,
    Request, RequestId, Seq, ShardId, Term, Timestamp,
    contract::{Provider, cases},
    disk::{Disk, DiskFile, DiskLock, StdDisk},
    encryption::{EncryptionError, FileKeys, KeyId, Keyring, MasterKey},
    env::Entropy,
    follow::{Filter, Page, Pages},
    forward_journal,
    probe::Probe,
    wait::until,
};
use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, ready},
    stream,
};
use tempfile::TempDir;
use tokio::sync::{Notify, oneshot};

/// Returns a batch without a request, in epoch 1.
fn new_batch(entity: EntityId, expected: u64, time: u64, events: Vec<NewEvent>) -> AppendBatch {
    let expected_seq = Seq(expected);
    AppendBatch {
        entity,
        epoch: Term(1),
        expected_seq,
        timestamp: Timestamp(time),
        request: None,
        events,
    }
}

/// Returns the paths of the entries of a directory.
fn paths_in(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path())
}
