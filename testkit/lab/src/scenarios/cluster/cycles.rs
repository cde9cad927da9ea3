//! The workload for cyclic deliveries: entities in a ring, with small outboxes and mailboxes, pass
//! every command on to each other.
//!
//! Callers may be rejected, but only with transient errors. Once the load stops, every hop of every
//! accepted command must have taken effect exactly once.

use super::{
    clients::failed,
    deliveries::{await_done, history},
    extra::Cycle,
    world::World,
};
use crate::scenarios::prelude::*;

/// The number of times that a command is passed on.
const HOPS: u32 = 2;

struct Relay {
    cycle: Cycle,
    settings: EntitySettings,
}

#[derive(Debug, Clone, PartialEq, Eq, Event)]
#[event(name = "hopped")]
struct Hopped {
    op: u64,
    hop: u32,
}

commands! {
    struct Hop { op: u64, hop: u32 } -> ();
}

impl EventSourced for Relay {
    const KIND: &'static str = "relay";
    type State = ();
    type Event = Hopped;
    type Commands = (Hop,);

    fn apply((): &mut (), _: &Hopped) {}

    fn settings(&self) -> EntitySettings {
        // The final check reads all events.
        let settings = self.settings.clone().delete_events(false);
        settings.outbox(self.cycle.outbox).mailbox(self.cycle.mailbox)
    }
}

impl Handle<Hop> for Relay {
    fn handle(&self, (): &(), Hop { op, hop }: Hop, cx: &Context) -> Effect<Self, ()> {
        let mut effect = Self::persist(Hopped { op, hop });
        let me: usize = cx.key().parse().unwrap_or_default();
        for step in (1..=self.cycle.fan_out).filter(|_| hop < HOPS) {
            let next = (me + step) % self.cycle.entities;
            effect = effect.deliver::<Relay, _>(next.to_string(), Hop { op, hop: hop + 1 });
        }
        effect.no_reply()
    }
}

pub(super) fn register(world: &World, builder: NodeBuilder) -> NodeBuilder {
    match world.plan.extra.cycle {
        Some(cycle) => builder.register(Relay { cycle, settings: world.plan.settings.clone() }),
        None => builder,
    }
}

/// Sends bursts of commands until the load phase ends.
pub(super) async fn run(world: Arc<World>, cycle: Cycle) {
    let (mut rng, mut ops) = (Rng::new(!world.plan.extra.seed), 0..);
    while !world.is_ending() {
        let burst = ops.by_ref().take(1 + rng.index(2 * cycle.outbox * cycle.entities));
        let burst: Vec<_> = burst.map(|op| send(&world, op, cycle, rng.fork())).collect();
        join_all(burst).await;
        sleep(Duration::from_millis(50 + rng.below(200))).await;
    }
}

/// Sends a command once through a random node.
async fn send(world: &Arc<World>, op: u64, cycle: Cycle, mut rng: Rng) {
    let Some((process, host)) = world.any_process(&mut rng) else { return };
    let Some(relay) = world.find::<Relay>(&host, rng.index(cycle.entities)) else { return };
    let time_limit = world.plan.settings.ask_timeout + Duration::from_secs(2);
    let asked = world.call(&process, time_limit, relay.ask(Hop { op, hop: 0 }).into_future()).await;
    world.log_step(51 ^ op << 8, || format!("cycle {op} by node {}: {asked:?}", process.node));
    match asked {
        Some(Ok(())) => {
            world.deliveries.lock().cycles.push(op);
            world.count("cycles");
            world.on_ack();
        }
        Some(Err(AskError::Busy { .. })) => world.count("cycles_rejected"),
        Some(Err(error)) => failed(world, &process, &error),
        None => {}
    }
}

/// Waits until every accepted command has made all of its hops, and checks that it made each once.
pub(super) async fn settled(world: &Arc<World>) {
    let Some(cycle) = world.plan.extra.cycle else { return };
    await_done(world, || async {
        let mut events = Vec::new();
        for relay in 0..cycle.entities {
            match history::<Relay>(world, relay).await {
                Some(hopped) => events.extend(hopped),
                None => return Ok(Some(format!("V: relay {relay} cannot be read"))),
            }
        }
        check(&events, &world.deliveries.lock().cycles, cycle.fan_out)
    })
    .await;
}

/// Describes a hop that is still missing, if any.
///
/// # Errors
///
/// Returns a description of a violation.
fn check(events: &[Hopped], acked: &[u64], fan_out: usize) -> Result<Option<String>, String> {
    let mut counts: BTreeMap<u64, [usize; HOPS as usize + 1]> = BTreeMap::new();
    for Hopped { op, hop } in events {
        counts.entry(*op).or_default()[*hop as usize] += 1;
    }
    let mut missing = acked
        .iter()
        .find(|op| !counts.contains_key(op))
        .map(|op| format!("A: the acknowledged command of cycle {op} is lost"));
    for (op, counts) in counts {
        for (hop, count) in (0..).zip(counts) {
            let expected = fan_out.pow(hop);
            let text =
                || format!("hop {hop} of cycle {op} took effect {count} of {expected} times");
            if count > expected {
                return Err(format!("L: {}", text()));
            }
            if count < expected {
                missing.get_or_insert_with(|| format!("V: {}", text()));
            }
        }
    }
    Ok(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detects_each_violation() {
        let checked = |hops: &[u32]| {
            let events: Vec<_> = hops.iter().map(|hop| Hopped { op: 1, hop: *hop }).collect();
            check(&events, &[1], 1)
        };
        assert_eq!(checked(&[0, 1, 2]), Ok(None));
        assert!(checked(&[]).unwrap().unwrap().starts_with("A: "));
        assert!(checked(&[0, 1]).unwrap().unwrap().starts_with("V: hop 2"));
        assert!(checked(&[0, 1, 1, 2]).unwrap_err().starts_with("L: hop 1"));
    }
}
