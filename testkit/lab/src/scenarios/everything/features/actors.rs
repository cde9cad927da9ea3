//! Two singleton actors, one of them on the leader, which write to diaries for their callers and
//! sometimes fail before they reply.
//!
//! - An actor receives a command at most once, so the history has its entry at most once.
//! - A reply has the token of the instance that sent it.
//! - No instance answers after a later one has, and each keeps its state.

use duractor::{
    Singleton,
    actor::{Accept, Fenced, SingletonActor},
};
use ractor::{ActorProcessingErr, ActorRef, RpcReplyPort};

use super::super::{
    entities::{ASK_TIMEOUT, Add, DIARIES, Kept, Trimmed},
    prelude::*,
};

/// The write of each process after which its actor fails.
const FAILING_WRITE: u64 = 3;

/// An instance's token, and the number of commands that it has answered.
type Stamp = (u64, u64);

commands! {
    /// Adds an entry to a diary, if one is given. Has no stamp if that has failed.
    struct Dictate(Option<(usize, u64)>) -> Option<Stamp>;
}

struct Message {
    write: Option<(usize, u64)>,
    until: Instant,
    reply: RpcReplyPort<Option<Stamp>>,
}

impl ractor::Message for Message {}

struct Clerk<const ON_LEADER: bool> {
    run: Singleton,
    /// The number of writes in this process.
    writes: Arc<AtomicU64>,
}

#[ractor::actor(message = Message, state = u64)]
impl<const ON_LEADER: bool> Clerk<ON_LEADER> {
    async fn pre_start(&self, _: ActorRef<Message>, (): ()) -> Result<u64, ActorProcessingErr> {
        Ok(0)
    }

    async fn handle(
        &self,
        _: ActorRef<Message>,
        Message { write, until, reply }: Message,
        answered: &mut u64,
    ) -> Result<(), ActorProcessingErr> {
        let is_done = match write {
            Some((diary, number)) => add(&self.run, diary, number, until).await.is_ok(),
            None => true,
        };
        if write.is_some() && self.writes.fetch_add(1, Ordering::Relaxed) + 1 == FAILING_WRITE {
            return Err("a failure before the reply".into());
        }
        *answered += 1;
        let _ = reply.send(is_done.then_some((self.run.token(), *answered)));
        Ok(())
    }
}

/// Adds an entry, unless its caller has stopped waiting.
async fn add(run: &Singleton, diary: usize, number: u64, until: Instant) -> Result<(), AskError> {
    let tenant = entities::tenant_of(diary);
    let key = (diary % DIARIES).to_string();
    let add = Add(Entry::Wrote(number));
    let left = until.saturating_duration_since(Instant::now());
    match entities::kind_of(diary) {
        0 => run.entity_in::<Kept>(&tenant, &key)?.ask(add).timeout(left).await,
        _ => run.entity_in::<Trimmed>(&tenant, &key)?.ask(add).timeout(left).await,
    }
}

impl<const ON_LEADER: bool> SingletonActor for Clerk<ON_LEADER> {
    const NAME: &'static str = if ON_LEADER { "chief-clerk" } else { "clerk" };
    const ON_LEADER: bool = ON_LEADER;
    type Commands = (Dictate,);
}

impl<const ON_LEADER: bool> Accept<Dictate> for Clerk<ON_LEADER> {
    fn message(Dictate(write): Dictate, reply: RpcReplyPort<Option<Stamp>>) -> Message {
        Message { write, until: Instant::now() + reply.get_timeout().unwrap_or_default(), reply }
    }
}

async fn dictate(
    node: &Node,
    on_leader: bool,
    write: Option<(usize, u64)>,
) -> Result<Fenced<Option<Stamp>>, AskError> {
    let command = Dictate(write);
    match on_leader {
        true => node.singleton_actor::<Clerk<true>>().timeout(ASK_TIMEOUT).ask(command).await,
        false => node.singleton_actor::<Clerk<false>>().timeout(ASK_TIMEOUT).ask(command).await,
    }
}

#[derive(Default)]
pub(crate) struct Actors {
    /// The acknowledged writes.
    written: Mutex<BTreeSet<u64>>,
}

impl Feature for Actors {
    fn register(&self, _: &World, _: &Process, builder: NodeBuilder) -> NodeBuilder {
        let writes = Arc::<AtomicU64>::default();
        let shared = writes.clone();
        builder
            .singleton_actor(move |run| (Clerk::<true> { run, writes: shared.clone() }, ()))
            .singleton_actor(move |run| (Clerk::<false> { run, writes: writes.clone() }, ()))
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let mut client = Client::new(swarm, rng);
            // Each deployment has its own instances. Between loads, one can go back in time.
            let mut latest = BTreeMap::<_, Stamp>::new();
            while client.pause(1).await {
                let diary = entities::sender_near(client.diary(None));
                let number = client.number();
                let on_leader = client.rng.chance(0.5);
                let world = swarm.destination().number;
                let mut answer = None;
                let ask = async |node: &Node| -> Result<(), BoxError> {
                    let fenced = dictate(node, on_leader, Some((diary, number))).await?;
                    answer = Some((fenced.token, fenced.reply.ok_or("the write has failed")?));
                    Ok(())
                };
                client.attempt(Write::Entry(number), Some(diary), ask).await;
                let Some((token, stamp)) = answer else { continue };
                self.written.lock().insert(number);
                let before = latest.insert((world, on_leader), stamp);
                if token != stamp.0 || before >= Some(stamp) {
                    let what = format!("with the token {token} as {stamp:?}, after {before:?}");
                    return violated(format!("W: an actor answered {what}"));
                }
            }
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let written = self.written.lock().clone();
        let is_dictated = |entry| matches!(entry, Entry::Wrote(it) if written.contains(&it));
        swarm.run.acted(Name::Actors, swarm.contents().having(is_dictated));
        Box::pin(async move {
            for on_leader in [true, false] {
                let ask = async |node: &Node| dictate(node, on_leader, None).await;
                swarm.retry("an actor", ask).await?;
            }
            Ok(())
        })
    }
}
