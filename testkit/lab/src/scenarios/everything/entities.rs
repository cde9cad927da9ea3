//! The workload's entities besides the purses. Their states list what happened to them, so that two
//! histories can be compared although events are deleted.

use duractor::{
    DurableState, Replace,
    activity::{ActivityError, ActivitySettings, Attempt, Finished, Resumed, with_state},
    entities::EffectBuilder,
    projection::ConsistencyToken,
    query::{EventQuery, PastState},
    tenant::Tenant,
    transaction::Transaction,
    watch::Watch,
    workflow::{Cancel, Run, Signal, Start, StepError, Update},
};

use crate::scenarios::{bank::Purse, prelude::*};

pub(crate) const PURSES: usize = 5;
/// The number of diaries in each of the two tenants, of which the default one comes first. Their
/// kinds are, in turn: one that keeps its events, one that deletes them, and one with durable state.
pub(crate) const DIARIES: usize = 10;
/// The diary of each tenant that only imports write to.
pub(crate) const IMPORTED: usize = DIARIES - 1;
/// The first write to a diary has this number plus the diary's, so that files can be searched for it.
pub(crate) const SECRET: u64 = 0xd6e8_feb8_6659_fd80;
/// Every write to the draft whose number is a multiple of this deletes it.
const DISCARD_EVERY: u64 = 4;
/// The tags, each with the divisor of the writes that have it.
pub(crate) const TAGS: [(&str, u64); 2] = [("third", 3), ("fourth", 4)];
pub(crate) const ASK_TIMEOUT: Duration = Duration::from_secs(1);

/// The idempotency keys that an outside system has seen, each with the fields of its question.
pub(crate) type Outside = Arc<Mutex<BTreeSet<(String, (u64, u64))>>>;

/// Takes up to 90 ms, and fails up to twice.
async fn ask_outside(
    outside: Outside,
    Question(write, started): Question,
    attempt: Attempt,
) -> Result<(), ActivityError> {
    outside.lock().insert((attempt.idempotency_key().to_owned(), (write, started)));
    tokio::time::sleep(Duration::from_millis(write % 10 * 10)).await;
    assert!(attempt.checkpoint().is_none_or(|of: u64| of == write), "another call's checkpoint");
    attempt.heartbeat_with(&write)?;
    if u64::from(attempt.number()) <= write % 3 { Err("it is down".into()) } else { Ok(()) }
}

pub(crate) fn register(
    builder: NodeBuilder,
    settings: EntitySettings,
    outside: Outside,
) -> NodeBuilder {
    let delay = Duration::from_millis(100);
    let calls = ActivitySettings::default().backoff(delay, delay).concurrency(2);
    builder
        .activity(calls, with_state(outside, ask_outside))
        .register(Purse { settings: settings.clone() })
        .register::<Kept>(Diary(settings.clone().delete_events(false)))
        .register::<Trimmed>(Diary(settings.clone()))
        .register(Card(settings.clone()))
        .register::<Draft>(Diary(settings))
        .register(Ballast)
}

/// An entry in a diary. Each write has its own number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Entry {
    Wrote(u64),
    /// Also delivers `Took` to a diary of the same tenant.
    Sent {
        write: u64,
        from: usize,
        to: usize,
    },
    Took {
        write: u64,
        from: usize,
    },
    /// The diary took part in the transfer with this number.
    Joined(u64),
    /// Also calls an activity, whose result adds `Answered`. Half of these writes wait for that.
    Called(u64),
    Answered(u64),
    /// Also starts a workflow, which adds `Answered`.
    Started(u64),
    /// A broker's record has added it.
    Consumed(u64),
}

#[derive(Event)]
#[event(name = "added")]
pub(crate) struct Added {
    pub(crate) entry: Entry,
}

commands! {
    pub(crate) struct Add(pub(crate) Entry) -> ();
    /// Adds several entries at once, each with its own event.
    pub(crate) struct AddAll(Vec<Entry>) -> ();
    pub(crate) struct Read -> Vec<Entry>;
    struct Fill -> ();
    /// The number of a write and, if a workflow asks, the time at which its run started.
    pub(crate) struct Question(pub(crate) u64, pub(crate) u64) -> ();
    /// A workflow. `started` is the time of its start, once it has continued as new.
    pub(crate) struct Errand {
        pub(crate) write: u64,
        pub(crate) diary: usize,
        pub(crate) started: Option<u64>,
    } -> Result<(), StepError>;
    pub(crate) struct Go -> ();
}

/// The steps that an errand takes.
#[derive(Clone, Copy)]
pub(crate) enum Route {
    Join,
    Child,
    Continue,
    Timeout,
    Cancel,
    CancelChild,
    Update,
    Close,
}

impl Route {
    pub(crate) fn of(write: u64) -> Self {
        let all = [
            Self::Join,
            Self::Child,
            Self::Continue,
            Self::Timeout,
            Self::Cancel,
            Self::CancelChild,
            Self::Update,
            Self::Close,
        ];
        all[mix(write) as usize % all.len()]
    }
}

/// An event-sourced kind, given by its index in [`KINDS`].
pub(crate) struct Diary<const KIND: usize>(EntitySettings);

pub(crate) const KINDS: [&str; 4] = ["kept", "trimmed", "card", "draft"];
pub(crate) type Kept = Diary<0>;
pub(crate) type Trimmed = Diary<1>;
/// An entity that deletes itself every few writes, and is then used again.
pub(crate) type Draft = Diary<3>;

impl<const KIND: usize> EventSourced for Diary<KIND> {
    const KIND: &'static str = KINDS[KIND];
    type State = Vec<Entry>;
    type Event = Added;
    type Commands = (Add, AddAll, Read, Finished<Question>, Resumed<Add, Question>);

    fn apply(entries: &mut Vec<Entry>, event: &Added) {
        entries.push(event.entry);
    }

    fn tags(&self, event: &Added) -> Vec<String> {
        tags_of(event.entry).map(str::to_owned).collect()
    }

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

impl<const KIND: usize> Handle<Add> for Diary<KIND> {
    fn handle(&self, entries: &Vec<Entry>, Add(entry): Add, cx: &Context) -> Effect<Self, ()> {
        let effect = Self::persist(Added { entry });
        if KINDS[KIND] == "draft" && entries.len() as u64 + 1 == DISCARD_EVERY {
            return effect.delete().no_reply();
        }
        if let Entry::Called(write) = entry {
            return match mix(write) % 2 {
                0 => effect.call(Question(write, 0)).no_reply(),
                _ => effect.wait_for(Question(write, 0)).interleave(),
            };
        }
        if let (Entry::Started(write), Some(diary)) = (entry, diary_of(cx.id())) {
            let key = write.to_string();
            let errand = Start(Errand { write, diary: diary % DIARIES, started: None });
            let start = |it: EffectBuilder<Self>| it.deliver::<Run<Errand>, _>(&key, errand);
            let signal = |it: EffectBuilder<Self>| it.deliver::<Run<Errand>, _>(&key, Signal(Go));
            let effect = match Route::of(write) {
                Route::Join => signal(start(effect)),
                Route::Continue => start(signal(signal(effect))),
                Route::Child | Route::Timeout | Route::Close => start(effect),
                Route::Update => start(effect).deliver::<Run<Errand>, _>(&key, Update(Go)),
                Route::Cancel | Route::CancelChild => {
                    start(effect).deliver::<Run<Errand>, _>(&key, Cancel)
                }
            };
            return effect.no_reply();
        }
        let Entry::Sent { write, from, to } = entry else { return effect.no_reply() };
        let key = (to % DIARIES).to_string();
        let took = Add(Entry::Took { write, from });
        match kind_of(to) {
            0 => effect.deliver::<Kept, Add>(key, took).into(),
            1 => effect.deliver::<Trimmed, Add>(key, took).into(),
            _ => effect.deliver::<Card, Add>(key, took).into(),
        }
    }
}

impl<const KIND: usize> Handle<AddAll> for Diary<KIND> {
    fn handle(&self, _: &Vec<Entry>, AddAll(all): AddAll, _: &Context) -> Effect<Self, ()> {
        Self::persist_all(all.into_iter().map(|entry| Added { entry }).collect()).no_reply()
    }
}

impl<const KIND: usize> Handle<Finished<Question>> for Diary<KIND> {
    fn handle(&self, _: &Vec<Entry>, done: Finished<Question>, _: &Context) -> Effect<Self, ()> {
        let answer = done.result.map(|()| Added { entry: Entry::Answered(done.input.0) });
        Self::persist_all(answer.into_iter().collect()).no_reply()
    }
}

impl<const KIND: usize> Handle<Resumed<Add, Question>> for Diary<KIND> {
    fn handle(
        &self,
        entries: &Vec<Entry>,
        done: Resumed<Add, Question>,
        cx: &Context,
    ) -> Effect<Self, ()> {
        self.handle(entries, Finished::new(done.input, done.result), cx)
    }
}

impl<const KIND: usize> Handle<Read> for Diary<KIND> {
    fn handle(&self, entries: &Vec<Entry>, _: Read, _: &Context) -> Effect<Self, Vec<Entry>> {
        Effect::reply(entries.clone())
    }
}

/// A diary with durable state. It sends nothing.
pub(crate) struct Card(EntitySettings);

impl DurableState for Card {
    const KIND: &'static str = KINDS[2];
    type State = Vec<Entry>;
    type Commands = (Add, AddAll, Read);

    fn settings(&self) -> EntitySettings {
        self.0.clone()
    }
}

handler!(Card, Add, |entries, Add(entry), _| {
    Self::replace([&entries[..], &[entry]].concat()).no_reply()
});

handler!(Card, AddAll, |entries, AddAll(all), _| {
    Self::update(entries, |entries| entries.extend(all)).no_reply()
});

handler!(Card, Read, |entries, _, _| Effect::reply(entries.clone()));

/// Takes up space in the log.
struct Ballast;

impl DurableState for Ballast {
    const KIND: &'static str = "ballast";
    type State = String;
    type Commands = (Fill,);
}

handler!(Ballast, Fill, |_, Fill, _| Self::replace("x".repeat(4_000)).no_reply());

/// Writes 4 KB. Successive numbers reach all shards.
pub(crate) async fn fill(node: &Node, number: usize) -> Result<(), AskError> {
    node.entity::<Ballast>(&(number % 16).to_string())?.ask(Fill).timeout(ASK_TIMEOUT).await
}

/// Returns the draft's state after its writes from 1 to `last`.
pub(crate) fn draft_after(last: u64) -> Vec<Entry> {
    (last - last % DISCARD_EVERY + 1..=last).map(Entry::Wrote).collect()
}

pub(crate) async fn write_draft(node: &Node, number: u64) -> Result<(), AskError> {
    let draft = node.entity::<Draft>("draft")?;
    let id = RequestId::new(&number.to_string()).expect("a number is a valid id");
    draft.ask(Add(Entry::Wrote(number))).request_id(id).timeout(ASK_TIMEOUT).await
}

pub(crate) async fn read_draft(node: &Node) -> Result<Vec<Entry>, AskError> {
    node.entity::<Draft>("draft")?.ask(Read).timeout(ASK_TIMEOUT).await
}

pub(crate) fn tags_of(entry: Entry) -> impl Iterator<Item = &'static str> {
    let has = move |divisor| matches!(entry, Entry::Wrote(write) if write.is_multiple_of(divisor));
    TAGS.into_iter().filter(move |(_, divisor)| has(*divisor)).map(|(tag, _)| tag)
}

/// Returns the index of a diary's kind in [`KINDS`].
pub(crate) fn kind_of(diary: usize) -> usize {
    diary % DIARIES % 3
}

/// Returns a diary that can send: this one, or the one before a [`Card`].
pub(crate) fn sender_near(diary: usize) -> usize {
    if kind_of(diary) == 2 { diary - 1 } else { diary }
}

pub(crate) fn tenant_of(diary: usize) -> Tenant {
    if diary < DIARIES { Tenant::DEFAULT } else { Tenant::new("acme").expect("the name is valid") }
}

pub(crate) fn id_of(diary: usize) -> EntityId {
    let id = tenant_of(diary).entity_id(KINDS[kind_of(diary)], &(diary % DIARIES).to_string());
    id.expect("the id is valid")
}

/// Returns the bytes in which a diary's first entry is stored, if nothing conceals them. All but the
/// first byte are the same for every diary.
pub(crate) fn secret_of(diary: usize) -> Vec<u8> {
    postcard::to_allocvec(&(SECRET + diary as u64)).expect("a number can be encoded")
}

/// Returns the diary that has an id, if it is one of the workload's.
pub(crate) fn diary_of(id: &EntityId) -> Option<usize> {
    let key: usize = id.local_key().parse().ok()?;
    Some(key + if id.tenant().is_some() { DIARIES } else { 0 })
}

/// Evaluates `$call` with a reference to a diary.
macro_rules! with_diary {
    ($node:ident, $diary:ident, $it:ident => $call:expr) => {{
        let tenant = $node.tenant(tenant_of($diary));
        let key = ($diary % DIARIES).to_string();
        match kind_of($diary) {
            0 => with_diary!(tenant.entity::<Kept>(&key)?, $it, $call),
            1 => with_diary!(tenant.entity::<Trimmed>(&key)?, $it, $call),
            _ => with_diary!(tenant.entity::<Card>(&key)?, $it, $call),
        }
    }};
    ($reference:expr, $it:ident, $call:expr) => {{
        let $it = $reference;
        $call
    }};
}

/// Adds an entry. With a request id, the call can be repeated.
pub(crate) async fn add(
    node: &Node,
    diary: usize,
    entry: Entry,
    id: Option<RequestId>,
) -> Result<(), AskError> {
    with_diary!(node, diary, it => {
        let ask = it.ask(Add(entry)).timeout(ASK_TIMEOUT);
        match id {
            Some(id) => ask.request_id(id).await,
            None => ask.await,
        }
    })
}

/// Adds entries with one command, and returns the token with which a reader can wait for them.
pub(crate) async fn add_with_token(
    node: &Node,
    diary: usize,
    entries: Vec<Entry>,
) -> Result<ConsistencyToken, AskError> {
    let add = AddAll(entries);
    with_diary!(node, diary, it => Ok(it.ask(add).timeout(ASK_TIMEOUT).with_token().await?.1))
}

/// Makes a diary take part in a transfer.
pub(crate) fn join(
    node: &Node,
    diary: usize,
    transaction: &mut Transaction,
    transfer: u64,
) -> Result<(), AskError> {
    with_diary!(node, diary, it => {
        transaction.ask(&it, Add(Entry::Joined(transfer)));
    });
    Ok(())
}

/// Returns a diary's entries, or `None` if it is erased. A standby answers only stale reads.
pub(crate) async fn read(
    node: &Node,
    diary: usize,
    is_stale: bool,
) -> Result<Option<Vec<Entry>>, AskError> {
    let entries = with_diary!(node, diary, it => {
        let ask = it.ask(Read).timeout(ASK_TIMEOUT);
        if is_stale { ask.stale().await.map(|stale| stale.reply) } else { ask.await }
    });
    match entries {
        Err(AskError::Erased { .. }) => Ok(None),
        entries => entries.map(Some),
    }
}

/// Returns the entries of an entity whose events have not been deleted.
pub(crate) async fn undeleted<const KIND: usize>(
    node: &Node,
    id: &EntityId,
) -> Result<Vec<Entry>, AskError> {
    let tenant = node.tenant(tenant_of(diary_of(id).unwrap_or_default()));
    let events = tenant.entity::<Diary<KIND>>(id.local_key())?.history(Seq(1), u64::MAX).await?;
    Ok(events.into_iter().map(|it| it.event.entry).collect())
}

pub(crate) fn watch_state(
    node: &Node,
    diary: usize,
) -> Result<Watch<PastState<Vec<Entry>>>, AskError> {
    Ok(with_diary!(node, diary, it => it.watch_state()))
}

/// Writes to an entity that no check reads.
pub(crate) async fn touch(node: &Node) -> Result<(), AskError> {
    let scratch = node.entity::<Draft>("scratch")?;
    scratch.ask(Add(Entry::Wrote(0))).timeout(ASK_TIMEOUT).await
}

/// Reads an entity of every shard. No transaction locks these.
pub(crate) async fn probe(node: &Node) -> Result<(), AskError> {
    let (map, mut shards) = (node.journal().shard_map().get(), BTreeSet::new());
    for number in 0..4 * map.count() {
        let probe = node.entity::<Draft>(&format!("probe-{number}"))?;
        if shards.insert(map.of(probe.id())) {
            probe.ask(Read).timeout(ASK_TIMEOUT).await?;
        }
    }
    Ok(())
}

/// Returns the query for the entries of one event-sourced kind.
pub(crate) fn query<const KIND: usize>() -> EventQuery<Entry> {
    EventQuery::new().kind::<Diary<KIND>>(|added| added.entry)
}
