//! The imports that most tests need.

pub(crate) use std::{
    fs,
    path::Path,
    sync::{Arc, Mutex},
};

pub(crate) use duractor::{Node, link::dev::free_addresses};
pub(crate) use futures_util::future::join_all;
pub(crate) use serde_json::{Value, json};
pub(crate) use tempfile::TempDir;
pub(crate) use tokio::net::TcpListener;

pub(crate) use crate::support::*;
