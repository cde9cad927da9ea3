//! Workflows that diaries start. Each joins a call, a sleep and a signal, and then answers its diary.
//! The history has each answer at most once, and counts as settled once it has them all.

use super::super::prelude::*;

pub(crate) struct Workflows;

impl Feature for Workflows {
    fn work<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let mut client = Client::new(swarm, rng);
            while client.pause(3).await {
                let from = client.diary(None);
                let from = if entities::can_send(from) { from } else { from - 1 };
                client.add(from, Entry::Started).await;
            }
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let is_start = |entry| matches!(entry, Entry::Started(_));
        swarm.run.acted(Name::Workflows, swarm.contents().having(is_start));
        Box::pin(async { Ok(()) })
    }
}
