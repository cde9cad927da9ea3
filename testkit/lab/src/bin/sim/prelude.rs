//! The library items that several modules of this program use.

pub(crate) use std::{
    collections::BTreeMap,
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

pub(crate) use duractor_lab::scenarios::Report;
pub(crate) use indicatif::{ProgressBar, ProgressStyle};
pub(crate) use parking_lot::Mutex;
pub(crate) use serde_json::{Value, json};
pub(crate) use tokio::{runtime, time::Instant};
