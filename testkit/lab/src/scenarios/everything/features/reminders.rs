//! Work that only the wakeup index can start: alarms, and entities that are remembered.
//!
//! The check sends no commands, which would start the entities, and reads their events instead.
//!
//! - An alarm rings once, and not early by its owner's clock.
//! - It then delivers to a bell, which strikes once, and the alarm learns of that once.
//! - Every remembered entity is in memory.

use duractor::{Outcome, testing::is_active};

use super::super::{entities::ASK_TIMEOUT, prelude::*, swarm::DELIVERED_WITHIN};

/// An alarm that is due later than this was set by a clock that was far ahead.
const SOON: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Copy, Event)]
enum Noted {
    Set { due: Timestamp },
    Rung { at: Timestamp },
    Struck,
    Heard,
}

commands! {
    struct Set { after_ms: u64 } -> ();
    struct Ring -> ();
    struct Strike -> ();
    struct Hear(Outcome<Strike>) -> ();
    struct Wake -> ();
}

impl From<Outcome<Strike>> for Hear {
    fn from(outcome: Outcome<Strike>) -> Self {
        Self(outcome)
    }
}

/// An alarm, or the bell of one.
struct Alarm;

impl EventSourced for Alarm {
    const KIND: &'static str = "alarm";
    type State = ();
    type Event = Noted;
    type Commands = (Set, Ring, Strike, Hear);

    fn apply((): &mut (), _: &Noted) {}
}

handler!(Alarm, Set, |(), Set { after_ms }, cx| {
    let due = cx.now().plus(Duration::from_millis(after_ms));
    Self::persist(Noted::Set { due }).remind_at("ring", due, Ring).into()
});

handler!(Alarm, Ring, |(), Ring, cx| {
    let effect = Self::persist(Noted::Rung { at: cx.now() });
    effect.deliver_then::<Self, Strike, Hear>(format!("bell-{}", cx.key()), Strike).into()
});

handler!(Alarm, Strike, |(), Strike, _| Self::persist(Noted::Struck).no_reply());

handler!(Alarm, Hear, |(), Hear(outcome), _| {
    Self::persist_all(outcome.reply().map(|()| Noted::Heard).into_iter().collect()).no_reply()
});

/// An entity that stays in memory after its first command.
struct Sentry;

impl EventSourced for Sentry {
    const KIND: &'static str = "sentry";
    type State = ();
    type Event = Noted;
    type Commands = (Wake,);

    fn apply((): &mut (), _: &Noted) {}

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().remember(true)
    }
}

handler!(Sentry, Wake, |(), Wake, _| Effect::reply(()));

#[derive(Default)]
pub(crate) struct Reminders {
    /// The keys of all alarms, each with whether it was acknowledged during the last load.
    alarms: Mutex<BTreeMap<String, bool>>,
    /// The keys of the sentries that replied during the last load.
    sentries: Mutex<Vec<String>>,
}

/// Returns the events of an alarm and then of its bell.
async fn events(node: &Node, key: &str) -> Result<Vec<Noted>, BoxError> {
    let mut all = node.entity::<Alarm>(key)?.history(Seq(1), u64::MAX).await?;
    all.extend(node.entity::<Alarm>(&format!("bell-{key}"))?.history(Seq(1), u64::MAX).await?);
    Ok(all.into_iter().map(|it| it.event).collect())
}

/// Fails until an alarm's work is done. The inner result is that of the check.
fn check_alarm(events: &[Noted], must_exist: bool, now: Timestamp) -> Result<Checked, String> {
    use Noted::{Heard, Rung, Set, Struck};
    match *events {
        [] if must_exist => Ok(violated("A: an acknowledged alarm is lost")),
        [] => Ok(Ok(())),
        [Set { due }, Rung { at }, ..] if at < due => Ok(violated("A: an alarm has rung early")),
        [Set { .. }, Rung { .. }, Heard, Struck] => Ok(Ok(())),
        [Set { due }] if due > now.plus(SOON) => Ok(Ok(())),
        [Set { .. }] | [Set { .. }, Struck] => Err("it has not rung".into()),
        [Set { .. }, Rung { .. }] | [Set { .. }, Rung { .. }, Struck] => {
            Err("its delivery has not ended".into())
        }
        _ => Ok(violated(format!("L: an alarm and its bell have the events {events:?}"))),
    }
}

impl Feature for Reminders {
    fn register(&self, _: &World, _: &Process, builder: NodeBuilder) -> NodeBuilder {
        builder.register(Alarm).register(Sentry)
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        self.alarms.lock().values_mut().for_each(|is_acked| *is_acked = false);
        self.sentries.lock().clear();
        Box::pin(async move {
            let mut client = Client::new(swarm, rng);
            while client.pause(4).await {
                let (world, key) = (swarm.primary(), client.number().to_string());
                let after_ms = client.rng.below(swarm.load_ms());
                let set = async |node: &Node| {
                    node.entity::<Alarm>(&key)?.ask(Set { after_ms }).timeout(ASK_TIMEOUT).await
                };
                let wake = async |node: &Node| {
                    node.entity::<Sentry>(&key)?.ask(Wake).timeout(ASK_TIMEOUT).await
                };
                let is_set = world.ask(set).await.is_ok();
                let is_awake = client.rng.chance(0.3) && world.ask(wake).await.is_ok();
                world.log_step(50, || format!("alarm {key}: {is_set}; its sentry: {is_awake}"));
                self.sentries.lock().extend(is_awake.then(|| key.clone()));
                self.alarms.lock().insert(key, is_set);
            }
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let (alarms, sentries) = (self.alarms.lock().clone(), self.sentries.lock().clone());
        Box::pin(async move {
            let (world, has_forked) = (swarm.primary(), swarm.has_forked());
            let (began, now) = (Instant::now(), swarm.run.now());
            let left = || DELIVERED_WITHIN.saturating_sub(began.elapsed());
            for (key, is_acked) in alarms {
                let is_done = async || {
                    let events = world.ask(async |node| events(node, &key).await).await?;
                    check_alarm(&events, is_acked && !has_forked, now)
                };
                world.within(left(), &format!("alarm {key}"), is_done).await??;
                swarm.run.recorder.count("alarms");
                swarm.acted_on_all(Name::Reminders);
            }
            for key in sentries.iter().filter(|_| !has_forked) {
                let runs = |node: &Node| node.entity::<Sentry>(key).is_ok_and(|it| is_active(&it));
                let is_running = async || {
                    let is_running = world.running().iter().any(|node| runs(node));
                    is_running.then_some(()).ok_or("it is not in memory".into())
                };
                world.within(left(), &format!("the remembered sentry {key}"), is_running).await?;
            }
            Ok(())
        })
    }
}
