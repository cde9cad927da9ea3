//! Layer 3: the programming model and its state machine.
//!
//! This layer defines what an application implements and what a handler returns. It has no network
//! access and no actors; `runtime` drives it.

pub(crate) mod activity_result;
pub(crate) mod answer;
pub(crate) mod backlog;
pub(crate) mod call_key;
pub(crate) mod call_options;
pub(crate) mod caller;
pub(crate) mod command_set;
pub(crate) mod context;
pub(crate) mod delivery_outcome;
pub(crate) mod durable_state;
pub(crate) mod effect;
pub(crate) mod effect_builder;
pub(crate) mod emitted;
pub(crate) mod envelope;
pub(crate) mod erased;
pub(crate) mod erased_effect;
pub(crate) mod error;
pub(crate) mod event_sourced;
pub(crate) mod full_outbox;
pub(crate) mod golden;
pub(crate) mod metadata;
pub(crate) mod multi_site;
pub(crate) mod pending_work;
pub(crate) mod read;
pub(crate) mod rejection;
pub(crate) mod request;
pub(crate) mod settings;
pub(crate) mod shapes;
pub(crate) mod state_machine;
pub(crate) mod system_state;
pub(crate) mod trace;
pub(crate) mod txn;
pub(crate) mod txn_coordinator;
pub(crate) mod txn_envelope;
pub(crate) mod unstored;
mod waiting_effect;
