//! Clients that read as well as write, retry with request ids, delete entities, and connect from
//! outside the cluster.
//!
//! - A read has every write that was acknowledged before it began, and everything that an earlier
//!   read had.
//! - A deleted entity is empty and unlisted until it is used again.
//! - In the end, every replica has the events of the same states.

use futures_util::future::try_join_all;

use super::super::{
    entities::{ASK_TIMEOUT, Add, Draft, Kept, Read, draft_after},
    prelude::*,
    swarm::AVAILABLE_WITHIN,
};

/// The diaries of the default tenant that keep their events and stay in use.
const KEPT: [usize; 2] = [0, 3];

#[derive(Default)]
pub(crate) struct Clients {
    /// The longest state of each diary that was read during the last load.
    seen: Mutex<BTreeMap<usize, Vec<Entry>>>,
}

impl Clients {
    /// Awaits a read of a diary, and checks that it is linearizable.
    async fn read(
        &self,
        swarm: &Swarm,
        diary: usize,
        read: impl Future<Output = Option<Vec<Entry>>>,
    ) -> Checked {
        let known = self.seen.lock().get(&diary).map_or(0, Vec::len);
        let mut acked = swarm.state().present.writes.clone();
        acked.retain(|_, request| request.diary == Some(diary) && request.acked.is_some());
        let Some(found) = read.await else { return Ok(()) };
        swarm.run.recorder.count("reads");
        for write in found.iter().filter_map(|entry| Write::of(*entry)) {
            acked.remove(&write);
        }
        if let Some(write) = acked.keys().next() {
            return violated(format!("L: a read of diary {diary} lacks the earlier {write:?}"));
        }
        let mut seen = self.seen.lock();
        let longest = seen.entry(diary).or_default();
        if found.starts_with(longest) {
            *longest = found;
        } else if found.len() < known || !longest.starts_with(&found) {
            return violated(format!("L: diary {diary} was read as {longest:?}, and as {found:?}"));
        }
        Ok(())
    }

    /// Reads and writes through random nodes.
    async fn use_nodes(&self, swarm: &Swarm, mut client: Client<'_>) -> Checked {
        while client.pause(1).await {
            let (world, diary) = (swarm.primary(), client.diary(None));
            if client.rng.chance(0.7) {
                let read =
                    async |it: &Node| swarm.run.checked(entities::read(it, diary, false)).await;
                self.read(swarm, diary, world.ask(read).map(|it| it.ok().flatten())).await?;
                continue;
            }
            let burst = 0..=client.rng.below(4);
            join_all(burst.map(|_| add_once(swarm, diary, client.rng.fork()))).await;
        }
        Ok(())
    }

    /// Reads and writes through a client that is not a member of the cluster.
    async fn use_client(&self, swarm: &Swarm, mut client: Client<'_>) -> Checked {
        while client.pause(1).await {
            let (world, seed) = (swarm.primary(), client.rng.next_u64());
            if world.is_standalone() {
                continue;
            }
            let Ok(outside) = connect_client(world.machines(), seed).await else { continue };
            while client.pause(1).await && Arc::ptr_eq(&world, &swarm.primary()) {
                let (diary, number) = (KEPT[client.rng.index(KEPT.len())], client.number());
                let entity = outside.entity::<Kept>(&diary.to_string()).expect("the key is valid");
                let add = entity.ask(Add(Entry::Wrote(number))).with_generated_request_id();
                let add = swarm.run.checked(add.timeout(ASK_TIMEOUT).into_future());
                let add = add.map(|added| added.map_err(|error| error.to_string()));
                let is_acked =
                    client.record(&world, &[Write::Entry(number)], Some(diary), add).await;
                swarm.run.recorder.add("writes_from_outside", u64::from(is_acked));
                let read = swarm.run.checked(entity.ask(Read).timeout(ASK_TIMEOUT).into_future());
                self.read(swarm, diary, read.map(Result::ok)).await?;
            }
            outside.shutdown().await;
        }
        Ok(())
    }
}

/// Repeats a write until it is acknowledged. The history notices if it takes effect twice.
async fn add_once(swarm: &Swarm, diary: usize, rng: Rng) {
    let mut client = Client::new(swarm, rng);
    let number = client.number();
    let add = async |node: &Node| {
        let id = RequestId::new(&number.to_string()).ok();
        swarm.run.checked(entities::add(node, diary, Entry::Wrote(number), id)).await
    };
    while !client.attempt(Write::Entry(number), Some(diary), &add).await
        && !swarm.state().erasing.contains(&diary)
        && client.pause(1).await
    {}
}

/// Fills, lists and deletes a draft, one step at a time, so that its state is known exactly. After
/// a step with an unknown outcome, continues with another key.
async fn delete_drafts(swarm: &Swarm, mut client: Client<'_>) -> Checked {
    let (mut key, mut writes) = (format!("draft-{}", client.number()), 0);
    while client.pause(4).await {
        let (exists, choice) = (!draft_after(writes).is_empty(), client.rng.below(6));
        let step = async |node: &Node| -> Result<bool, BoxError> {
            let draft = node.entity::<Draft>(&key)?;
            if choice == 0 {
                writes = 0;
                return Ok(draft.delete().await? == exists);
            } else if choice == 1 {
                return Ok(node.keys::<Draft>(None, usize::MAX).await?.contains(&key) == exists);
            }
            writes += 1;
            draft.ask(Add(Entry::Wrote(writes))).timeout(ASK_TIMEOUT).await?;
            Ok(draft.ask(Read).timeout(ASK_TIMEOUT).await? == draft_after(writes))
        };
        match swarm.primary().ask(step).await {
            Ok(true) => swarm.run.recorder.add("deletions", u64::from(choice == 0)),
            Ok(false) => return violated(format!("L: {key} does not reflect step {choice}")),
            Err(_) => (key, writes) = (format!("draft-{}", client.number()), 0),
        }
    }
    Ok(())
}

/// Invariant C: each replica's own events are those of the diary's state.
async fn check_replicas(swarm: &Swarm, diary: usize) -> Checked {
    let expected = swarm.contents().diaries.swap_remove(diary).unwrap_or_default();
    let compare = async |node: &Node| -> Result<(), BoxError> {
        let id = entities::id_of(diary);
        if !node.journal().has_replica(node.journal().shard_map().of(&id)) {
            return Ok(());
        }
        match entities::undeleted::<0>(node, &id).await? {
            found if found == expected => Ok(()),
            found => Err(format!("C: diary {diary} has {found:?}, not {expected:?}").into()),
        }
    };
    swarm.primary().retry_on_all(AVAILABLE_WITHIN, "the events", compare).await
}

impl Feature for Clients {
    fn work<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        self.seen.lock().clear();
        let mut client = || Client::new(swarm, rng.fork());
        let clients = [
            self.use_nodes(swarm, client()).boxed_local(),
            self.use_nodes(swarm, client()).boxed_local(),
            self.use_client(swarm, client()).boxed_local(),
            delete_drafts(swarm, client()).boxed_local(),
        ];
        Box::pin(try_join_all(clients).map(|all| all.map(drop)))
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let (world, contents) = (swarm.primary(), swarm.contents());
            for (diary, seen) in self.seen.lock().iter().filter(|_| !swarm.has_forked()) {
                if contents.diaries[*diary].as_ref().is_some_and(|all| !all.starts_with(seen)) {
                    return violated(format!("A: diary {diary} has lost a part of {seen:?}"));
                }
                swarm.run.acted(Name::Clients, [entities::id_of(*diary)]);
            }
            for diary in KEPT.into_iter().filter(|it| !swarm.state().erasing.contains(it)) {
                check_replicas(swarm, diary).await?;
            }
            if !world.is_standalone() {
                let connected = connect_client(world.machines(), rng.next_u64()).await;
                let failed = |error| Violation(format!("V: a client cannot connect: {error}"));
                connected.map_err(failed)?.shutdown().await;
            }
            Ok(())
        })
    }
}
