//! All integration tests in one binary, so that it is built once and tests from all files run in
//! parallel.

mod contract_catches;
mod log_contract;
mod log_encryption;
mod log_files;
mod log_split;
mod memory_contract;
mod memory_hooks;
mod transport_catches;
mod transport_memory;
mod wrapper;
