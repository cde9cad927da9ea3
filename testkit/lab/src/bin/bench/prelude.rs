//! The imports that most benchmarks need.

pub(crate) use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

pub(crate) use bytes::Bytes;
pub(crate) use duractor::{
    EntityRef, EntitySettings, EventSourced, Node, NodeBuilder,
    config::{Config, Loader},
    encryption::{Keyring, MasterKey},
    link::dev::free_addresses,
    projection::ProjectionSpec,
    query::EventQuery,
};
pub(crate) use duractor_admin::Admin;
pub(crate) use duractor_journal::{
    AppendBatch, EntityId, Env, JournalError, LogConfig, LogJournal, NewEvent, Seq, ShardId,
    Timestamp,
};
pub(crate) use duractor_lab::process::{self, Cluster, wire::Request};
pub(crate) use duractor_sinks::{
    embedded::ReadModel,
    postgres::{Postgres, tokio_postgres::Client},
};
pub(crate) use duractor_testkit::Rng;
pub(crate) use futures_util::{StreamExt, TryStreamExt, future::BoxFuture, stream};
pub(crate) use parking_lot::Mutex;
pub(crate) use serde::{Deserialize, Serialize, de::DeserializeOwned};
pub(crate) use serde_json::Value;
pub(crate) use tokio::{
    task::JoinSet,
    time::{Instant, sleep, sleep_until, timeout},
};

pub(crate) use crate::{
    cli::{self, Append, GroupArgs},
    latency::{Latency, Summary},
    report::Row,
    run::{Run, measure_in_child},
    system,
    tool::{Failure, Result, finish},
};
