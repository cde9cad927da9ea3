//! Parties that arrive at a barrier again and again.
//!
//! - No party passes before all have arrived, and no more pass than the barrier has.
//! - A generation opens for all or breaks for all, and a later arrival gets a higher one.
//! - After a load, a broken barrier is reported to its waiter, and all parties pass together again.

use futures_util::future::{join, try_join, try_join_all};

use super::{
    super::prelude::*,
    locks::{FREE_WITHIN, GRACE, check_error, session_of},
};

/// An arrival at the barrier. Its times are [numbers](Swarm::number).
#[derive(Debug, Clone, Copy)]
struct Arrival {
    at: u64,
    /// `None` if it is unknown, in which case the party may have been counted.
    outcome: Option<Outcome>,
}

#[derive(Debug, Clone, Copy)]
struct Outcome {
    at: u64,
    generation: u64,
    has_passed: bool,
}

pub(crate) struct Barriers {
    parties: usize,
    /// The number of clients, which can exceed that of the parties.
    clients: usize,
    /// Scales the pauses between arrivals, and so the time for which the other parties wait.
    pause_factor: u64,
    /// Whether a third of the arrivals lose their replies, so that the parties repeat them.
    loses_replies: bool,
}

/// Breaks a node's connections while its request waits for the disks.
async fn lose_reply(world: &World, node: NodeId) {
    world.fault("barrier_reply_lost");
    world.ids().into_iter().for_each(|id| world.place(id).sim().stall(Duration::from_millis(20)));
    wait(10).await;
    for peer in world.ids().into_iter().filter(|id| *id != node) {
        world.machines().net.break_session(node, peer);
    }
}

impl Barriers {
    pub(crate) fn new(run: &Run, rng: &mut Rng) -> Self {
        let parties = 2 + rng.index(2);
        let pause_factor = if run.plan.chooses("long_waits", 0.5, rng) { 8 } else { 2 };
        let chance = if run.plan.faults.contains(&Fault::Break) { 0.3 } else { 0.0 };
        let loses_replies = run.plan.chooses("lost_replies", chance, &mut rng.clone().fork());
        Self { parties, clients: parties + rng.index(2), pause_factor, loses_replies }
    }

    /// Waits at the barrier of the last load, in a session of its own or in the node's.
    async fn arrive(
        &self,
        swarm: &Swarm,
        has_own_session: bool,
        limit: Duration,
    ) -> Checked<Arrival> {
        let (run, world, at) = (&swarm.run, swarm.primary(), swarm.number());
        let name = format!("gate-{}", swarm.state().load);
        let wait = async |node: &Node| {
            let session = session_of(run, node, has_own_session);
            run.in_time(limit + GRACE, session.barrier(&name, self.parties as u32)?.wait(limit))
                .await
        };
        let id = world.next_node();
        let fault = async {
            let can_lose = self.loses_replies && swarm.has_faults() && world.ids().len() > 1;
            if can_lose && mix(at).is_multiple_of(3) {
                lose_reply(&world, id).await;
            }
        };
        let (result, ()) = join(world.run_on(id, RECOVERY, wait), fault).await;
        world.log_step(67, || format!("the party of {at}: {result:?}"));
        let outcome = match result {
            Ok(Ok(generation)) => Some((generation, true)),
            Ok(Err(CoordinationError::Broken { generation, .. })) => Some((generation, false)),
            Ok(Err(error)) => check_error(run, &error).map(|()| None)?,
            Err(_) => None,
        };
        let outcome = outcome.map(|(generation, has_passed)| {
            run.recorder.count(if has_passed { "barriers_passed" } else { "barriers_broken" });
            Outcome { at: swarm.number(), generation, has_passed }
        });
        Ok(Arrival { at, outcome })
    }

    async fn arrive_often(&self, swarm: &Swarm, mut client: Client<'_>) -> Checked<Vec<Arrival>> {
        let mut arrivals = Vec::new();
        while client.pause(self.pause_factor).await {
            let limit = Duration::from_millis(50 * self.pause_factor + client.rng.below(1_200));
            arrivals.push(self.arrive(swarm, client.rng.chance(0.3), limit).await?);
        }
        Ok(arrivals)
    }
}

/// Checks that the outcomes of all arrivals fit together.
fn check_arrivals(all: &[Arrival], parties: usize) -> Checked {
    let known: Vec<_> = all.iter().filter_map(|it| Some((it.at, it.outcome?))).collect();
    let mut opened = BTreeMap::<u64, Vec<_>>::new();
    for (arrived, Outcome { at, generation, has_passed }) in known.iter().copied() {
        let wrong = |what| violated(format!("W: generation {generation} of a barrier {what}"));
        if known.iter().any(|(_, it)| it.generation == generation && it.has_passed != has_passed) {
            return wrong("was both broken and passed");
        }
        if known.iter().any(|(_, it)| it.at < arrived && it.generation >= generation) {
            return wrong("had ended before a party arrived");
        }
        opened.entry(generation).or_default().extend(has_passed.then_some(at));
    }
    // A party with an unknown outcome was counted at most once.
    let mut unaccounted = 0;
    for (generation, passed) in opened {
        let Some(first) = passed.iter().min() else { continue };
        unaccounted += parties.saturating_sub(passed.len());
        let unknown = all.iter().filter(|it| it.outcome.is_none() && it.at < *first).count();
        if passed.len() > parties || unaccounted > unknown {
            let what = format!("opened for {} of {parties} parties", passed.len());
            return violated(format!("W: generation {generation} of a barrier {what}"));
        }
    }
    Ok(())
}

impl Feature for Barriers {
    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        let clients = (0..self.clients).map(|_| Client::new(swarm, rng.fork()));
        let arrivals = try_join_all(clients.map(|client| self.arrive_often(swarm, client)));
        Box::pin(async { check_arrivals(&arrivals.await?.concat(), self.parties) })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let has_passed = |arrival: &Arrival| arrival.outcome.is_some_and(|it| it.has_passed);
        Box::pin(async move {
            if self.parties > 2 {
                let gives_up = self.arrive(swarm, true, Duration::from_millis(200));
                let (gave_up, waited) =
                    try_join(gives_up, self.arrive(swarm, false, FREE_WITHIN)).await?;
                // The first may instead pass together with parties that arrived during the load.
                if waited.outcome.is_none() && !has_passed(&gave_up) {
                    return violated("V: a broken barrier was not reported to its waiter");
                }
            }
            let all_pass = async || {
                let all = (0..self.parties).map(|_| self.arrive(swarm, false, FREE_WITHIN / 4));
                match try_join_all(all).await {
                    Ok(all) if !all.iter().all(has_passed) => Err(format!("{all:?}")),
                    checked => Ok(checked),
                }
            };
            swarm.primary().within(FREE_WITHIN, "a barrier to open", all_pass).await??;
            swarm.acted_on_all(Name::Barriers);
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_violation_is_detected() {
        let arrival = |arrived, at, generation, has_passed| Arrival {
            at: arrived,
            outcome: Some(Outcome { at, generation, has_passed }),
        };
        let pass = |arrived, at, generation| arrival(arrived, at, generation, true);
        let unknown = |at| Arrival { at, outcome: None };
        let valid =
            [pass(1, 4, 0), pass(2, 3, 0), arrival(5, 8, 1, false), unknown(6), pass(9, 11, 2)];
        assert_eq!(check_arrivals(&valid, 2), Ok(()));
        for (all, what) in [
            (vec![pass(1, 4, 0), pass(2, 5, 0), pass(3, 6, 0)], "for 3 of 2"),
            (vec![pass(1, 2, 0), pass(3, 4, 0)], "had ended"),
            (vec![pass(1, 2, 0), unknown(3)], "for 1 of 2"),
            (vec![unknown(1), pass(2, 3, 0), pass(4, 5, 1)], "generation 1"),
            (vec![pass(1, 4, 0), pass(2, 4, 0), arrival(3, 5, 0, false)], "both broken and passed"),
        ] {
            assert!(check_arrivals(&all, 2).is_err_and(|it| it.0.contains(what)), "{all:?}");
        }
    }
}
