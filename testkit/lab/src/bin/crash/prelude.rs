//! The imports that most modules need.

pub(crate) use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{
            AtomicU64,
            Ordering::{self, Relaxed},
        },
    },
    time::Duration,
};

pub(crate) use duractor::{EntityRef, EntitySettings, RequestId, coordination::Session};
pub(crate) use duractor_journal::{Env, EventRecord, Head, Journal, LogJournal, Seq, ShardId};
pub(crate) use duractor_lab::{
    process::{self, Client, Cluster, client::Deadline, poll, wire::Request},
    scenarios::bank::{Book, Parts},
};
pub(crate) use duractor_testkit::Rng;
pub(crate) use futures_util::future::BoxFuture;
pub(crate) use serde::{Deserialize, Serialize};
pub(crate) use serde_json::Value;
pub(crate) use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

pub(crate) use crate::{
    cli::{Args, PLANT_EVERY, Plant, plant_of},
    findings::Findings,
    lines::Line,
    mark::Mark,
    place::{ENTITIES, ENTITIES_EACH, TASKS, log_config},
    tool::{Failure, Result, finish},
};
