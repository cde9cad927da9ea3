//! Workflows: async functions that survive crashes.
//!
//! A [`Workflow`] awaits activities, commands to entities, sleeps and signals through its [`Flow`].
//! Each run is an entity, [`Run`], whose events record those steps and their results. The function
//! is not kept in memory: it is replayed from that history whenever something new happens.
//!
//! Send [`Start`], [`Signal`], [`Cancel`] and [`Status`] to a run as to any other entity, and wait
//! for it with [`EntityRef::result`](crate::EntityRef::result).

mod commands;
mod definition;
mod flow;
mod history;
mod operator;
mod progress;
mod replay;
mod result;
mod run;
mod turn;

pub use self::{
    commands::{Cancel, Signal, Start, Status, WorkflowStatus},
    definition::{CommandList, Workflow},
    flow::{Flow, Step},
    history::StepError,
    operator::WorkflowChange,
    result::WorkflowError,
    run::Run,
};
pub(crate) use self::{operator::WorkflowService, result::result};
