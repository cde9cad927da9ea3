//! All integration tests in one binary, so that it is built once and tests from all files run in
//! parallel.

mod contract;
mod contract_catches;
mod damage;
mod disk_faults;
mod encryption;
mod golden;
mod integrity;
mod support;
mod work;

use std::{panic, sync::Arc};

use duractor_journal::{
    CommitStatus, EntityId, Env, Seq, Timestamp,
    disk::crash::{CrashDisk, Fault},
    encryption::{Keyring, MasterKey},
};
use duractor_snapshot::{
    Compression, Criteria, MemorySnapshots, OnDamage, RedbSnapshots, Retention, Snapshot,
    SnapshotError, SnapshotOptions, SnapshotStore, contract::Subject,
};

use self::support::{
    Random, crashed, create, disk_with, env, id, open, open_file, open_with, path, snap,
};
