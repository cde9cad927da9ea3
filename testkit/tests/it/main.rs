//! All integration tests in one binary, so that it is built once and tests from all files run in
//! parallel.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod activities;
mod activity_results;
mod actors;
mod common;
mod consistency;
mod consistency_regressions;
mod crowds;
mod determinism;
mod disk_contract;
mod disk_crash;
mod disk_engine;
mod disk_faults;
mod entity;
mod entity_faults;
mod failover;
mod growing;
mod handoff;
mod impaired_disk;
mod input_limits;
mod layers;
mod mirror;
mod mocks;
mod model;
mod nodes;
mod outside;
mod pages;
mod projection;
mod read_models;
mod readiness;
mod recovery;
mod releases;
mod scale;
mod scrub;
mod seeds;
mod sim;
mod skipping;
mod slow;
mod splits;
mod stage;
mod subscription;
mod tools;
mod watch;
#[path = "../../src/bin/sim/what.rs"]
mod what;
mod witness;
mod workflow_releases;
mod workflows;
