//! Workflows: async functions that survive crashes.
//!
//! A [`Workflow`] awaits activities, commands to entities, children, sleeps and signals through its
//! [`Flow`]. Each run is an entity, [`Run`], whose events record those steps and their results. When
//! the entity recovers, it replays the function from that history.
//!
//! Send [`Start`], [`Signal`], [`Update`], [`Cancel`] and [`Status`] to a run as to any other
//! entity, or with the methods of [`RunCommands`]. Wait for it with [`EntityRef::result`](crate::EntityRef::result).

mod backlog;
mod batch;
mod callers;
mod command_set;
mod commands;
mod committed;
mod definition;
mod ending;
mod entry;
mod execution;
mod family;
mod flow;
mod history;
mod isolation;
mod keys;
mod ledger;
mod metrics;
mod narration;
mod operator;
mod options;
mod owned;
mod policy;
pub(crate) mod record;
mod replay;
mod requests;
mod result;
mod run;
mod runs;
mod step;
mod steps;
mod suspended;
mod ties;
mod timeline;
mod turn;
mod unfinished;
mod update;
mod waiters;
mod waits;

pub use self::{
    callers::{FlowRef, RunCommands},
    commands::{Cancel, Signal, Start, Status, WorkflowStatus},
    definition::{CommandList, Progress, Workflow},
    entry::{Entry, EntryKind, StepOutcome},
    flow::Flow,
    operator::WorkflowChange,
    policy::ClosePolicy,
    record::StepError,
    result::WorkflowError,
    run::Run,
    runs::{RunFilter, RunInfo, RunStatus},
    step::Step,
    timeline::Timeline,
    update::{Responder, Update, UpdateError},
};
pub(crate) use self::{
    commands::ReadProgress,
    operator::WorkflowService,
    result::{progress, result},
    runs::{find_run, progress_in},
    suspended::always_replay,
};
