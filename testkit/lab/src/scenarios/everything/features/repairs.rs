//! An operator's sends and scans. A send takes effect once for each entity however often it is
//! repeated, and a scan that succeeds has each entity once.

use duractor::{
    inspect::{Dispatch, SendOutcome},
    tenant::Tenant,
};
use serde_json::value::to_raw_value;

use super::super::{
    entities::{Kept, Trimmed, diary_of},
    prelude::*,
};

const KEYS: [&str; 3] = ["a", "b", "c"];

#[derive(Event)]
#[event(name = "mended")]
struct Mended(u64);

commands! {
    struct Mend(u64) -> ();
}

/// An entity that deletes its events, so that only its snapshots know the earlier sends.
struct Patient;

impl EventSourced for Patient {
    const KIND: &'static str = "patient";
    type State = Vec<u64>;
    type Event = Mended;
    type Commands = (Mend,);

    fn apply(sends: &mut Vec<u64>, Mended(send): &Mended) {
        sends.push(*send);
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(4).delete_events(true)
    }
}

handler!(Patient, Mend, |_, Mend(send), _| Self::persist(Mended(send)).no_reply());

pub(super) fn register(builder: NodeBuilder) -> NodeBuilder {
    builder.register(Patient)
}

/// Sends to all keys, and returns whether each has got the command, now or earlier.
async fn send(node: &Node, number: u64) -> Result<(), BoxError> {
    let mut dispatch = Dispatch::default();
    (dispatch.kind, dispatch.command) = (Patient::KIND.into(), Mend::NAME.into());
    (dispatch.name, dispatch.may_create) = (number.to_string(), true);
    let fields = to_raw_value(&number)?;
    let targets = KEYS.map(|key| (Tenant::DEFAULT, key, &*fields));
    for sent in node.inspect().send(&dispatch, &targets).await? {
        let outcome = sent?.outcome;
        assert!(matches!(outcome, SendOutcome::Handled | SendOutcome::Repeated), "{outcome:?}");
    }
    Ok(())
}

async fn scan<E: EventSourced>(node: &Node) -> Result<Vec<(EntityId, E::State)>, BoxError> {
    Ok(node.states::<E>().map_ok(|it| (it.entity, it.state)).try_collect().await?)
}

fn check_scan(found: &[(EntityId, Vec<u64>)]) -> Checked {
    let is_once = |sends: &Vec<u64>| BTreeSet::from_iter(sends).len() == sends.len();
    let entities = BTreeSet::from_iter(found.iter().map(|(entity, _)| entity));
    match entities.len() == found.len() && found.iter().all(|(_, sends)| is_once(sends)) {
        true => Ok(()),
        false => violated(format!("L: a scan or a send has taken effect twice: {found:?}")),
    }
}

/// Makes new sends, repeats earlier ones, and scans.
pub(super) async fn work(swarm: &Swarm, rng: Rng) -> Checked {
    let (mut client, mut numbers) = (Client::new(swarm, rng), Vec::new());
    while client.pause(24).await {
        numbers.push(client.number());
        let earlier = numbers[client.rng.index(numbers.len())];
        let world = swarm.primary();
        for number in [numbers[numbers.len() - 1], earlier] {
            let node = world.any_node(&mut client.rng);
            let sent = world.ask_on(node, async |node| send(node, number).await).await;
            world.log_step(u64::from(sent.is_ok()), || format!("send {number}: {sent:?}"));
        }
        let found = world.ask_on(world.any_node(&mut client.rng), scan::<Patient>).await;
        found.as_deref().map_or(Ok(()), check_scan)?;
    }
    Ok(())
}

pub(super) async fn check(swarm: &Swarm) -> Checked {
    let (world, expected) = (swarm.primary(), swarm.contents());
    world.retry("a send", async |node| send(node, u64::MAX).await).await?;
    let patients = world.retry("a scan", scan::<Patient>).await?;
    check_scan(&patients)?;
    if patients.iter().filter(|(_, sends)| sends.contains(&u64::MAX)).count() != KEYS.len() {
        return violated(format!("A: a scan lacks an acknowledged send: {patients:?}"));
    }
    let mut diaries = world.retry("a scan", scan::<Kept>).await?;
    diaries.extend(world.retry("a scan", scan::<Trimmed>).await?);
    for (entity, entries) in diaries {
        if diary_of(&entity).is_some_and(|at| expected.diaries[at].as_ref() != Some(&entries)) {
            return violated(format!("A: a scan has {entries:?} for {entity}, not {expected:?}"));
        }
    }
    Ok(())
}
