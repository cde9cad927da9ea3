//! The imports that most tests need.

pub(crate) use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex},
    time::Duration,
};

pub(crate) use bytes::Bytes;
pub(crate) use duractor::{
    AskError, EntityId, Env, Node, Seq, Timestamp, config::Loader, prelude::*,
};
pub(crate) use duractor_backup::{BackupError, Target};

pub(crate) use crate::{paused::*, support::*};
