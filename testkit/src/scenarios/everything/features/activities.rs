//! Calls from diaries to an outside system that is slow and fails. The history has each answer at
//! most once, and counts as settled once it has them all. The system must see one key per call.

use super::super::prelude::*;

pub(crate) struct Activities;

impl Feature for Activities {
    fn work<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let mut client = Client::new(swarm, rng);
            while client.pause(1).await {
                let from = client.diary(None);
                let from = if entities::can_send(from) { from } else { from - 1 };
                client.add(from, Entry::Called).await;
            }
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let is_answer = |entry| matches!(entry, Entry::Answered(_));
        swarm.run.acted(Name::Activities, swarm.contents().having(is_answer));
        // If a history loses a call, its client's retry is a new call.
        let may_lose = swarm.has(Name::Sites) || swarm.has(Name::Postgres);
        let (mut keys, mut writes) = (BTreeSet::new(), BTreeSet::new());
        let calls = swarm.run.outside.lock().clone();
        let wrong = calls
            .into_iter()
            .find(|(key, write)| !keys.insert(key.clone()) || !writes.insert(*write) && !may_lose);
        Box::pin(async move {
            let Some((_, (write, _))) = wrong else { return Ok(()) };
            violated(format!("A: call {write} has two idempotency keys, or another call's"))
        })
    }
}
