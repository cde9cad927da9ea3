//! All tests from outside of the crate, in one program: it is built once, and tests of all files run side by
//! side.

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
