//! The library items that several modules of this program use.

pub(crate) use std::{
    collections::BTreeMap,
    path::Path,
    sync::{
        Mutex, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

pub(crate) use duractor_testkit::consistency::Report;
pub(crate) use indicatif::{ProgressBar, ProgressStyle};
pub(crate) use serde_json::{Value, json};
pub(crate) use tokio::{runtime, time::Instant};
