//! All integration tests in one binary, so that it is built once and tests from all files run in
//! parallel.

mod contract;
mod damage;
mod disk_faults;
mod encryption;
mod golden;
mod integrity;
mod support;
