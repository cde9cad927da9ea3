//! All integration tests in one binary, so that it is built once and tests from all files run in
//! parallel.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod common;
mod consistency;
mod consistency_regressions;
mod determinism;
mod disk_contract;
mod disk_crash;
mod disk_engine;
mod disk_faults;
mod entity;
mod entity_faults;
mod input_limits;
mod layers;
mod mocks;
mod nodes;
mod outside;
mod pages;
mod projection;
mod read_models;
mod releases;
mod seeds;
mod sim;
mod skipping;
mod slow;
mod slow_links;
mod stage;
mod tools;
#[path = "../../src/bin/sim/what.rs"]
mod what;
