//! The handlers of the commands between a parent and its child, and of terminations.

use duractor_journal::EntityId;

use super::{
    commands::{Adopt, CancelChild, ChildEnded, Dismiss, Terminate, TerminateChild},
    definition::Workflow,
    ending::{self, By, DELETED},
    history::History,
    policy::WorkId,
    record::{Record, StepError},
    replay::Code,
    requests::answer,
    run::Run,
};
use crate::entity::{
    context::Context,
    effect::{Effect, Handle},
    error::AskError,
    system_state::Origin,
};

/// Returns the sender and the number of the delivery that is being handled.
fn delivery(context: &Context) -> Option<(&EntityId, u64)> {
    let Origin::Delivery { from, number, .. } = context.origin.as_deref()? else { return None };
    Some((from, *number))
}

/// Returns whether the sender's delivery with this number has started the run.
fn is_child(history: &History, sender: &EntityId, number: u64) -> bool {
    history.parent().is_some_and(|parent| (&parent.id, parent.number) == (sender, number))
}

impl<W: Workflow> Handle<Adopt> for Run<W> {
    fn handle(&self, history: &History, it: Adopt, context: &Context) -> Effect<Self, ()> {
        let Adopt(seed, version, input) = it;
        let Some((parent, number)) = delivery(context) else { return Effect::reply(()) };
        let adopted = Record::Adopted { parent: parent.clone(), number, seed };
        if !history.has_started() {
            if let Err(error) = W::decode(version, &input) {
                return Self::reject(AskError::Codec(error), ());
            }
            return Self::turn(history, context, |turn| {
                turn.feed(adopted);
                turn.start((version, input), Some(seed));
            });
        }
        // A parent that has lost the step in a restore takes it again, with the same seed.
        let is_own = history.parent().is_some_and(|it| (&it.id, it.seed) == (parent, seed));
        Self::batch(history, context, |batch| {
            let result = match history.end.clone() {
                _ if !is_own => Err(StepError::AlreadyStarted),
                Some(end) => end.map_err(StepError::ChildTerminated),
                None => return batch.records.push(adopted),
            };
            batch.request(answer(parent, number, result));
        })
    }
}

impl<W: Workflow> Handle<CancelChild> for Run<W> {
    fn handle(&self, history: &History, it: CancelChild, context: &Context) -> Effect<Self, ()> {
        let Some((parent, _)) = delivery(context) else { return Effect::reply(()) };
        if is_child(history, parent, it.0) {
            return Self::turn(history, context, |turn| turn.cancel());
        }
        let deleted = Err(StepError::ChildTerminated(DELETED.to_owned()));
        Self::batch(history, context, |batch| _ = batch.request(answer(parent, it.0, deleted)))
    }
}

impl<W: Workflow> Handle<TerminateChild> for Run<W> {
    fn handle(&self, history: &History, it: TerminateChild, context: &Context) -> Effect<Self, ()> {
        let is_own = delivery(context).is_some_and(|(from, _)| is_child(history, from, it.number));
        let cause =
            (By::Parent, if it.is_tree { "its tree was terminated" } else { "its parent ended" });
        Self::batch(history, context, |batch| {
            if is_own {
                ending::terminate((Code::of::<W>(), history), batch, cause);
            }
        })
    }
}

impl<W: Workflow> Handle<ChildEnded> for Run<W> {
    fn handle(&self, history: &History, it: ChildEnded, context: &Context) -> Effect<Self, ()> {
        Self::end_work(history, context, (WorkId::Child(it.0), it.1))
    }
}

impl<W: Workflow> Handle<Terminate> for Run<W> {
    fn handle(&self, history: &History, it: Terminate, context: &Context) -> Effect<Self, bool> {
        Self::batch(history, context, |batch| {
            ending::terminate((Code::of::<W>(), history), batch, (By::Operator, &it.reason));
            history.is_running()
        })
    }
}

impl<W: Workflow> Handle<Dismiss> for Run<W> {
    fn handle(&self, history: &History, it: Dismiss, context: &Context) -> Effect<Self, bool> {
        Self::batch(history, context, |batch| {
            if history.is_running() {
                ending::terminate((Code::of::<W>(), history), batch, (By::Removal, &it.reason));
            } else if batch.is_sweeping() {
                ending::sweep(batch, None);
            } else if !history.has_started() && !history.records.is_empty() {
                ending::break_promises(batch);
            }
            batch.is_sweeping()
        })
    }
}
