//! Deliveries between diaries. Every state that is read must have each at most once, and only if
//! it was sent; a state counts as settled once it has them all.

use super::super::prelude::*;

pub(crate) struct Deliveries;

impl Feature for Deliveries {
    fn work<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let mut client = Client::new(swarm, rng);
            while client.pause(1).await {
                let from = client.diary(None);
                let to = client.diary(Some(from));
                let from = if entities::can_send(from) { from } else { from - 1 };
                client.add(from, |write| Entry::Sent { write, from, to }).await;
            }
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let is_delivery = |entry| matches!(entry, Entry::Sent { .. } | Entry::Took { .. });
        swarm.run.acted(Name::Deliveries, swarm.contents().having(is_delivery));
        Box::pin(async { Ok(()) })
    }
}
