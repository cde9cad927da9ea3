//! The imports that most tests need.

pub(crate) use std::{fs, net::SocketAddr, path::Path, process::Stdio, sync::Arc, time::Duration};

pub(crate) use axum::{
    Router,
    body::Bytes,
    http::{Method, StatusCode},
    routing::post,
};
pub(crate) use duractor::{Node, link::dev::free_addresses};
pub(crate) use futures_util::future::join_all;
pub(crate) use orders::{
    account::Accounts,
    checkout::Checkouts,
    domain::{Orders, Place},
};
pub(crate) use orders_lab::{
    cluster::{ADMIN_TOKEN, Cluster, Server},
    demo::plan::steps,
    process::{PATIENCE, Process, poll},
};
pub(crate) use serde_json::{Value, json};
pub(crate) use tempfile::TempDir;
pub(crate) use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader},
    net::{TcpListener, TcpStream},
    process::Command,
    time::{Instant, sleep, timeout},
};

pub(crate) use crate::common::{servers::*, *};
