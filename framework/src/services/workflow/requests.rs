//! The reminders, deliveries and cancellations that a run asks of its entity.

use std::time::Duration;

use bytes::Bytes;
use duractor_journal::{EntityId, Tenant, Timestamp};

use super::{
    commands::{Answered, ChildEnded, Expire, Promise, Resume},
    record::StepResult,
};
use crate::{
    codec::command::{Command, encode_reply},
    entity::{
        error::AskError,
        system_state::{
            Call, SystemRequest, Then, When,
            activities::{CallKey, Stop},
            waits::{Wait, Waiter},
        },
    },
};

const RESUME: &str = "resume";
const EXPIRE: &str = "expire";

fn with_call(command: &impl Command, request: impl FnOnce(Call) -> SystemRequest) -> SystemRequest {
    Call::of(command).map_or_else(|error| SystemRequest::Invalid(AskError::Codec(error)), request)
}

fn remind(name: &str, (when, every_ms): (When, u64), command: &impl Command) -> SystemRequest {
    with_call(command, |call| SystemRequest::Remind { name: name.into(), when, every_ms, call })
}

/// Sets the reminder for a turn that does not wait for a sleep. That turn replaces the reminder, but
/// only a repeating one follows a clock that steps back.
pub(super) fn resume_after(delay: Duration) -> SystemRequest {
    remind(RESUME, (When::After(delay.as_millis() as u64), 1_000), &Resume)
}

/// Sets or cancels the reminder for the end of the run's first sleep.
pub(super) fn resume(due: Option<Timestamp>) -> SystemRequest {
    match due {
        Some(due) => remind(RESUME, (When::At(due), 0), &Resume),
        None => SystemRequest::CancelReminder { name: RESUME.to_owned() },
    }
}

pub(super) fn deliver(to: EntityId, command: &impl Command, then: Option<Then>) -> SystemRequest {
    with_call(command, |call| SystemRequest::Deliver { to, call, then })
}

/// Asks for the outcome of a delivery.
pub(super) fn then() -> Option<Then> {
    Some(Then { command: Answered::NAME.into(), version: Answered::VERSION })
}

pub(super) fn cancel_call(number: u64) -> SystemRequest {
    SystemRequest::ChangeCall { number, stop: Some(Stop::Cancelled) }
}

/// Ends the step of a parent's delivery. The parent ignores all but the first result.
pub(super) fn answer(parent: &EntityId, number: u64, result: StepResult) -> SystemRequest {
    // The entity adds its tenant to the receivers of its deliveries.
    let to = Tenant::DEFAULT.entity_id(parent.kind(), parent.local_key());
    deliver(to.unwrap_or_else(|_| parent.clone()), &ChildEnded(number, result), None)
}

/// Sets the reminder that deletes the run.
pub(super) fn expire(retention: Duration) -> SystemRequest {
    let after = retention.as_millis().try_into().unwrap_or(u64::MAX);
    remind(EXPIRE, (When::After(after), 0), &Expire)
}

/// Makes a promise, and lets the command with this name wait for it while others run.
pub(super) fn promise(command: &str) -> [SystemRequest; 2] {
    let call = |input| SystemRequest::Call { key: Some(CallKey::default()), input };
    let waiter = Waiter { command: command.to_owned(), ..Waiter::default() };
    [with_call(&Promise, call), SystemRequest::Await(Box::new(Wait { waiter, command: None }))]
}

/// Ends a promise with the reply to its update, if there is one.
pub(super) fn keep_promise(number: u64, reply: &Option<Bytes>) -> SystemRequest {
    match encode_reply::<Promise>(reply) {
        Ok(reply) => SystemRequest::ChangeCall { number, stop: Some(Stop::Answered(reply)) },
        Err(error) => SystemRequest::Invalid(AskError::Codec(error)),
    }
}
