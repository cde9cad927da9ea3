//! The imports that most tests need.

pub(crate) use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    sync::{Arc, Mutex},
    time::Duration,
};

pub(crate) use axum::{
    Router,
    body::Body,
    http::{Method, Request, StatusCode},
};
pub(crate) use duractor::{EntityId, Node, RequestId, prelude::*};
pub(crate) use duractor_admin::{
    Admin,
    http::{ClientTls, client},
};
pub(crate) use duractor_journal::NewEvent;
pub(crate) use http_body_util::BodyExt;
pub(crate) use serde_json::{Value, json};
pub(crate) use tokio::time::timeout;

pub(crate) use crate::{macros::*, support::*};
