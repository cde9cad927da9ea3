//! All integration tests in one binary, so that it is built once and tests from all files run in
//! parallel.

mod cluster;
mod consistency;
mod consistency_regressions;
mod disk_contract;
mod disk_crash;
mod disk_engine;
mod disk_faults;
mod entity;
mod entity_faults;
mod hand_over;
mod layers;
mod nodes;
mod outside;
mod pages;
mod projection;
mod sim;
mod stage;
mod tools;
