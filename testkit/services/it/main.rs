//! Tests of Duractor's services and cluster behavior on simulated nodes. They use the test kit as an
//! application does.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod activities;
mod activity_results;
mod actors;
mod asks;
mod brokers;
mod cluster_changes;
#[path = "../../tests/it/common.rs"]
mod common;
mod crowds;
mod exports;
mod failover;
mod flow_control;
mod growing;
mod handoff;
mod impaired_disk;
mod methods;
mod mirror;
mod model;
mod readiness;
mod readme;
mod recovery;
mod replies;
mod scale;
mod scrub;
mod slow_readers;
mod splits;
mod subscription;
mod unstored;
mod waiting;
mod watch;
mod witness;
mod workflow_releases;
mod workflows;
