//! All integration tests in one binary, so that it is built once and tests from all files run in
//! parallel.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod common;
mod disk_contract;
mod disk_crash;
mod disk_engine;
mod disk_faults;
mod entity;
mod entity_faults;
mod mocks;
mod outside;
mod process;
mod projection;
mod releases;
mod sim;
mod skipping;
mod slow_links;
mod stage;
mod storage;
