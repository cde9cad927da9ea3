//! All integration tests in one binary, so that it is built once and tests from all files run in
//! parallel.

#![allow(clippy::unwrap_used, reason = "a failed unwrap fails the test")]

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

mod cluster;
mod determinism;
mod input_limits;
mod layers;
mod pages;
mod seeds;
mod slow;
mod splits;
mod storage;
mod tools;
