//! Deliveries between diaries. Every state that is read must have each at most once, and only if
//! it was sent; a state counts as settled once it has them all. [Tells](tells) and
//! [asks] run beside them.

use super::{super::prelude::*, asks, tells};

pub(crate) struct Deliveries;

impl Feature for Deliveries {
    fn register(&self, world: &World, _: &Process, builder: NodeBuilder) -> NodeBuilder {
        asks::register(world, tells::register(builder))
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        let bursts = tells::send_bursts(swarm, rng.fork());
        let relays = asks::send(swarm, rng.fork());
        let deliveries = async move {
            let mut client = Client::new(swarm, rng);
            while client.pause(1).await {
                let from = client.diary(None);
                let to = client.diary(Some(from));
                let from = if entities::can_send(from) { from } else { from - 1 };
                client.add(from, |write| Entry::Sent { write, from, to }).await;
            }
            Ok(())
        };
        Box::pin(async { futures_util::try_join!(deliveries, bursts, relays).map(drop) })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let is_delivery = |entry| matches!(entry, Entry::Sent { .. } | Entry::Took { .. });
        swarm.run.acted(Name::Deliveries, swarm.contents().having(is_delivery));
        Box::pin(async {
            tells::check(swarm).await?;
            asks::check(swarm).await
        })
    }
}
