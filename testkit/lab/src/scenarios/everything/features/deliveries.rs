//! Deliveries between diaries. Every state that is read must have each at most once, and only if
//! it was sent; a state counts as settled once it has them all. [Tells](tells), [asks]
//! and in some seeds a [ring](Ring) run beside them.

use futures_util::future::OptionFuture;

use super::{super::prelude::*, asks, ring::Ring, tells};

pub(crate) struct Deliveries(pub(super) Option<Ring>);

impl Feature for Deliveries {
    fn register(&self, world: &World, _: &Process, builder: NodeBuilder) -> NodeBuilder {
        let builder = self.0.iter().fold(builder, |builder, ring| builder.register(ring.clone()));
        asks::register(world, tells::register(builder))
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        let bursts = tells::send_bursts(swarm, rng.fork());
        let relays = asks::send(swarm, rng.fork());
        let ring = OptionFuture::from(self.0.as_ref().map(|ring| ring.send(swarm, rng.fork())));
        let deliveries = async move {
            let mut client = Client::new(swarm, rng);
            while client.pause(1).await {
                let from = entities::sender_near(client.diary(None));
                let to = client.diary(Some(from));
                client.add(from, |write| Entry::Sent { write, from, to }).await;
            }
            Ok(())
        };
        Box::pin(async {
            futures_util::try_join!(deliveries, bursts, relays, ring.map(Ok)).map(drop)
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let is_delivery = |entry| matches!(entry, Entry::Sent { .. } | Entry::Took { .. });
        swarm.run.acted(Name::Deliveries, swarm.contents().having(is_delivery));
        Box::pin(async {
            if let Some(ring) = &self.0 {
                ring.check(swarm).await?;
            }
            tells::check(swarm).await?;
            asks::check(swarm).await
        })
    }
}
