//! Calls from diaries to an outside system that is slow and fails. The history has each answer at
//! most once, and counts as settled once it has them all. The system must see one key per call.
//! [Speeches](speeches) run beside them.

use super::{super::prelude::*, speeches};

pub(crate) struct Activities;

impl Feature for Activities {
    fn register(&self, _: &World, _: &Process, builder: NodeBuilder) -> NodeBuilder {
        speeches::register(builder)
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        let speeches = speeches::speak_and_listen(swarm, rng.fork());
        let calls = Client::new(swarm, rng).start_work(1, Entry::Called);
        Box::pin(async { futures_util::try_join!(calls, speeches).map(drop) })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let is_answer = |entry| matches!(entry, Entry::Answered(_));
        swarm.run.acted(Name::Activities, swarm.contents().having(is_answer));
        Box::pin(async { speeches::check(swarm).await.and_then(|()| check_keys(swarm)) })
    }
}

/// Checks that each call of a diary or a workflow has had one idempotency key, which is its own.
pub(super) fn check_keys(swarm: &Swarm) -> Checked {
    let (mut keys, mut calls) = (BTreeSet::new(), BTreeSet::new());
    for (key, call @ (write, started)) in swarm.run.outside.lock().clone() {
        // If a history loses a diary's call, its client's retry has another request id.
        let is_exempt = started == 0 && swarm.state().unsafe_writes.contains(&Write::Entry(write));
        if !keys.insert(key) || !(calls.insert(call) || is_exempt) {
            return violated(format!(
                "A: call {write} has two idempotency keys, or another call's"
            ));
        }
    }
    Ok(())
}
