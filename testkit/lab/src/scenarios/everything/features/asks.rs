//! Tellers that ask each other along random paths, which form cycles too. Callers retry with their
//! request ids. No step is executed twice, and every ask ends. A tally counts the callers in memory.

use duractor::entities::{Answered, DeliveryError};

use super::super::{entities::ASK_TIMEOUT, prelude::*};

const TELLERS: u64 = 3;
/// Short enough that retries arrive while their command waits.
const FIRST_TIMEOUT: Duration = Duration::from_millis(3);

/// The number of a request, the steps that remain, and whether this one has its answer.
type Mark = (u64, usize, bool);

#[derive(Event)]
struct Marked(Mark);

struct Teller(EntitySettings);

#[duractor::entity(kind = "teller")]
impl Teller {
    fn apply(marks: &mut Vec<Mark>, Marked(mark): &Marked) {
        marks.push(*mark);
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }

    /// Asks the last teller of the path. Replies with the request's number.
    #[command]
    fn relay(number: u64, mut path: Vec<u64>) -> Effect<Self, u64> {
        let effect = Self::persist(Marked((number, path.len(), path.is_empty())));
        let Some(next) = path.pop() else { return effect.reply_with(number) };
        let effect = effect.ask::<Self, _, _, _>(next.to_string(), Relay { number, path });
        if mix(number + next).is_multiple_of(4) { effect } else { effect.interleave() }
    }

    #[handle]
    fn relayed(answer: Answered<Relay, Relay>) -> Effect<Self, u64> {
        let Relay { number, path } = answer.command;
        match answer.result {
            Ok(reply) => assert_eq!(reply, number, "another ask's answer"),
            Err(DeliveryError::Cycle { .. }) => sometimes!(true, "ask_cycles_broken"),
            Err(error) => panic!("{error}"),
        }
        Self::persist(Marked((number, path.len(), true))).reply_with(number)
    }

    #[command]
    fn marks(marks: &Vec<Mark>) -> Vec<Mark> {
        marks.clone()
    }

    /// Replies with the numbers that this incarnation has seen.
    #[command]
    fn tally(number: u64, #[unstored] seen: &mut Vec<u64>, cx: &Context) -> (Vec<u64>, Seq) {
        seen.push(number);
        (seen.clone(), cx.revision())
    }
}

pub(super) fn register(world: &World, builder: NodeBuilder) -> NodeBuilder {
    builder.register(Teller(world.run.plan.settings()))
}

pub(super) async fn send(swarm: &Swarm, rng: Rng) -> Checked {
    let mut client = Client::new(swarm, rng);
    while client.pause(4).await {
        let (world, number) = (swarm.primary(), client.number());
        let path = Vec::from_iter((0..=client.rng.below(2)).map(|_| client.rng.below(TELLERS)));
        let send = async |node: &Node| -> Result<_, BoxError> {
            let (teller, id) = (
                node.entity::<Teller>(&(number % TELLERS).to_string())?,
                RequestId::new(&number.to_string())?,
            );
            let relay = |timeout| {
                teller.relay(number, path.clone()).request_id(id.clone()).timeout(timeout)
            };
            let _ = relay(FIRST_TIMEOUT).await;
            let reply = relay(ASK_TIMEOUT / 4).await?;
            Ok((reply, node.entity::<Teller>("tally")?.tally(number).timeout(ASK_TIMEOUT).await?))
        };
        let outcome = world.ask_on(world.any_node(&mut client.rng), send).await;
        world.log_step(u64::from(outcome.is_ok()), || format!("relay {number}: {outcome:?}"));
        if let Ok((reply, (seen, revision))) = outcome
            && (reply, seen.last(), revision) != (number, Some(&number), Seq::ZERO)
        {
            return violated(format!("A: relay {number} got {reply}, and {seen:?} at {revision}"));
        }
    }
    Ok(())
}

pub(super) async fn check(swarm: &Swarm) -> Checked {
    let read = async |node: &Node| -> Result<_, BoxError> {
        let mut all = Vec::new();
        for teller in 0..TELLERS {
            all.extend(node.entity::<Teller>(&teller.to_string())?.marks().await?);
        }
        match all.iter().find(|(number, left, _)| !all.contains(&(*number, *left, true))) {
            Some(open) => Err(format!("the ask {open:?} has no answer").into()),
            None => Ok(all),
        }
    };
    let mut seen = BTreeSet::new();
    match swarm.retry("the tellers", read).await?.into_iter().find(|mark| !seen.insert(*mark)) {
        Some(mark) => violated(format!("A: the ask {mark:?} was made or answered twice")),
        None => Ok(()),
    }
}
