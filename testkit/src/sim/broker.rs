//! A message broker in memory, with faults from the seed.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor::broker::{Bounds, Broker, BrokerError, BrokerFuture, Fetched, Message, Record};
use duractor_journal::wait::until;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::sleep};
use xxhash_rust::xxh3::xxh3_64;

use super::world::World;
use crate::simulator::rng::Rng;

/// The number of partitions of a topic that is used without being created.
const PARTITIONS: u32 = 3;
/// The most records that one response has.
const BATCH: u64 = 64;

impl World {
    /// Returns the run's broker, which outlives the nodes.
    ///
    /// # Examples
    ///
    /// ```
    /// # include!(concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/code/counter.rs"));
    /// # use duractor::{broker::{Source, publish}, prelude::*};
    /// # use duractor_testkit::sim::{Sim, World};
    /// # use std::time::Duration;
    /// # fn main() {
    /// let sim = Sim::new(|node, world: &World| {
    ///     let node = node.register(Counter).project(publish::<Counter>(world.broker(), "out"));
    ///     node.source(Source::json::<Counter, Add>(world.broker(), "in"))
    /// });
    /// let outcome = sim.run(7, async |world: World| {
    ///     world.broker().send("in", "visits", r#"{"by": 2}"#);
    ///     let is_out = async || !world.broker().records("out").is_empty();
    ///     world.until("an event", Duration::from_secs(30), is_out).await;
    /// });
    /// outcome.passed();
    /// # }
    /// ```
    pub fn broker(&self) -> SimBroker {
        self.shared("duractor.broker", || SimBroker::new(self.seed()))
    }
}

/// A [`Broker`] in memory, which delays requests, repeats records, drops connections and loses
/// acknowledgements. Clones share their topics, which are created with three partitions on first
/// use.
#[derive(Clone)]
pub struct SimBroker(Arc<Shared>);

struct Shared {
    state: Mutex<State>,
    changed: Notify,
}

struct State {
    rng: Rng,
    fault_rate: f64,
    is_down: bool,
    max_bytes: usize,
    /// `None` stands for a topic that was deleted.
    topics: BTreeMap<String, Option<Topic>>,
    /// Counts the events that end all connections.
    resets: u64,
    fetched: u64,
}

struct Topic {
    id: u64,
    partitions: Vec<Partition>,
}

#[derive(Clone, Default)]
struct Partition {
    first: u64,
    end: u64,
    /// The offset at which an open transaction begins.
    held: Option<u64>,
    records: BTreeMap<u64, Record>,
}

impl Partition {
    fn readable_end(&self) -> u64 {
        self.held.map_or(self.end, |it| it.min(self.end))
    }
}

impl State {
    fn topic(&mut self, name: &str) -> Result<&mut Topic, BrokerError> {
        let new =
            || Some(Topic { id: 0, partitions: vec![Partition::default(); PARTITIONS as usize] });
        let topic = self.topics.entry(name.to_owned()).or_insert_with(new);
        topic.as_mut().ok_or_else(|| BrokerError::NotFound(name.to_owned()))
    }

    fn partition(&mut self, topic: &str, at: u32) -> Result<&mut Partition, BrokerError> {
        let partition = self.topic(topic)?.partitions.get_mut(at as usize);
        partition.ok_or_else(|| BrokerError::NotFound(topic.to_owned()))
    }

    fn has_fault(&mut self) -> bool {
        self.rng.chance(self.fault_rate)
    }

    fn check_connection(&mut self) -> Result<(), BrokerError> {
        let is_lost = self.is_down || self.has_fault();
        if is_lost {
            Err(BrokerError::Unavailable("the connection was lost".into()))
        } else {
            Ok(())
        }
    }

    fn append(&mut self, topic: &str, message: Message) -> Result<(u32, u64), BrokerError> {
        let count = self.topic(topic)?.partitions.len() as u64;
        let at = (xxh3_64(message.key.as_deref().unwrap_or_default()) % count) as u32;
        let partition = self.partition(topic, at)?;
        let attributes =
            message.attributes.into_iter().map(|(name, it)| (format!("ce_{name}"), it));
        let headers = message.headers.into_iter().chain(attributes);
        let (mut record, offset) = (Record::default(), partition.end);
        (record.partition, record.offset, record.key, record.value) =
            (at, offset, message.key, message.value);
        record.headers = headers.map(|(name, value)| (name, value.into())).collect();
        partition.records.insert(offset, record);
        partition.end += 1;
        Ok((at, offset))
    }
}

impl SimBroker {
    /// Creates a broker whose faults follow from a seed. In a simulation, use [`World::broker`].
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut rng = Rng::new(seed);
        let fault_rate = [0.01, 0.03, 0.1][rng.index(3)];
        let (topics, max_bytes) = (BTreeMap::new(), 1 << 20);
        let state =
            State { rng, fault_rate, is_down: false, max_bytes, topics, resets: 0, fetched: 0 };
        Self(Arc::new(Shared { state: Mutex::new(state), changed: Notify::new() }))
    }

    fn change<T>(&self, change: impl FnOnce(&mut State) -> T) -> T {
        let result = change(&mut self.0.state.lock());
        self.0.changed.notify_waiters();
        result
    }

    fn change_partition(&self, topic: &str, at: u32, change: impl FnOnce(&mut Partition)) {
        self.change(|state| state.partition(topic, at).map(change)).expect("the partition exists");
    }

    /// Adds a record to the partition of its key, and returns that partition and the offset.
    ///
    /// # Panics
    ///
    /// Panics if the topic was deleted, as all methods do that name a topic or a partition.
    pub fn send(&self, topic: &str, key: &str, value: impl Into<Bytes>) -> (u32, u64) {
        self.send_message(topic, Message::new("application/json", value).key(key.to_owned()))
    }

    /// Like [`send`](Self::send), for a message with any key, value and headers.
    pub fn send_message(&self, topic: &str, message: Message) -> (u32, u64) {
        self.change(|state| state.append(topic, message)).expect("the topic exists")
    }

    /// Returns a topic's records, by partition and offset. CloudEvents attributes are headers such
    /// as `ce_id`.
    #[must_use]
    pub fn records(&self, topic: &str) -> Vec<Record> {
        let mut state = self.0.state.lock();
        let partitions = &state.topic(topic).expect("the topic exists").partitions;
        partitions.iter().flat_map(|it| it.records.values().cloned()).collect()
    }

    /// Returns the number of records that readers have received.
    #[must_use]
    pub fn fetched(&self) -> u64 {
        self.0.state.lock().fetched
    }

    /// Sets the probability of each fault in a request. The seed chooses between 1% and 10%.
    pub fn set_fault_rate(&self, rate: f64) {
        self.change(|state| state.fault_rate = rate);
    }

    /// Begins or ends an outage. The test itself can still use the topics.
    pub fn set_down(&self, is_down: bool) {
        self.change(|state| (state.is_down, state.resets) = (is_down, state.resets + 1));
    }

    /// Sets the size of a value above which a node cannot publish it. Defaults to 1 MiB.
    pub fn set_max_bytes(&self, bytes: usize) {
        self.change(|state| state.max_bytes = bytes);
    }

    /// Creates an empty topic, in place of any with this name. A source uses its topic as soon as a
    /// node starts.
    pub fn create_topic(&self, topic: &str, partitions: u32) {
        self.change(|state| {
            state.resets += 1;
            let partitions = vec![Partition::default(); partitions.max(1) as usize];
            state.topics.insert(topic.to_owned(), Some(Topic { id: state.resets, partitions }));
        });
    }

    /// Adds a partition, which moves some keys to another one.
    pub fn add_partition(&self, topic: &str) {
        let add = |it: &mut Topic| it.partitions.push(Partition::default());
        self.change(|state| state.topic(topic).map(add)).expect("the topic exists");
    }

    /// Deletes a topic.
    pub fn delete_topic(&self, topic: &str) {
        self.change(|state| (state.resets += 1, state.topics.insert(topic.to_owned(), None)));
    }

    /// Removes the records before an offset, as retention does.
    pub fn expire(&self, topic: &str, partition: u32, first: u64) {
        self.change_partition(topic, partition, |it| {
            (it.first, it.records) = (first, it.records.split_off(&first));
        });
    }

    /// Removes one record and leaves a gap, as compaction or an aborted transaction does.
    pub fn remove(&self, topic: &str, partition: u32, offset: u64) {
        self.change_partition(topic, partition, |it| drop(it.records.remove(&offset)));
    }

    /// Hides the records from an offset on, as an open transaction does, or shows all again.
    pub fn hold_back(&self, topic: &str, partition: u32, from: Option<u64>) {
        self.change_partition(topic, partition, |it| it.held = from);
    }

    /// Loses the records from an offset on and reuses their offsets, as a restored broker does.
    pub fn truncate(&self, topic: &str, partition: u32, end: u64) {
        self.change(|state| state.resets += 1);
        self.change_partition(topic, partition, |it| {
            it.end = end;
            it.records.retain(|offset, _| *offset < end);
        });
    }

    /// Runs a request after a delay, unless the connection fails.
    async fn request<T>(
        &self,
        run: impl FnOnce(&mut State) -> Result<T, BrokerError>,
    ) -> Result<T, BrokerError> {
        let delay_ms = {
            let mut state = self.0.state.lock();
            let longest = if state.has_fault() { 500 } else { 5 };
            1 + state.rng.below(longest)
        };
        sleep(Duration::from_millis(delay_ms)).await;
        let mut state = self.0.state.lock();
        state.check_connection().and_then(|()| run(&mut state))
    }

    /// Returns the next response of a connection, and the offset after it.
    async fn fetch(
        &self,
        (topic, at): (&str, u32),
        (from, resets): (u64, u64),
        must_wait: bool,
    ) -> Result<(Vec<Fetched>, u64), BrokerError> {
        let is_ready = || {
            let mut state = self.0.state.lock();
            let is_idle = state.partition(topic, at).is_ok_and(|it| it.readable_end() <= from);
            (!must_wait || !is_idle || state.resets != resets).then_some(())
        };
        until(&self.0.changed, is_ready).await;
        self.request(|state| {
            if state.resets != resets {
                return Err(BrokerError::Unavailable("the connection was reset".into()));
            }
            let repeated = if must_wait && state.has_fault() { state.rng.below(8) } else { 0 };
            let partition = state.partition(topic, at)?;
            let end = partition.readable_end();
            // Like JetStream, it silently continues after the records that have expired.
            let records = partition.records.range(from.saturating_sub(repeated)..);
            let records = records.take_while(|it| *it.0 < end).take(BATCH as usize);
            let mut fetched: Vec<_> = records.map(|it| Fetched::Record(it.1.clone())).collect();
            let next = match fetched.last() {
                Some(Fetched::Record(last)) if fetched.len() as u64 == BATCH => last.offset + 1,
                _ => end,
            };
            let is_at_end = next == end;
            state.fetched += fetched.len() as u64;
            fetched.extend(is_at_end.then_some(Fetched::End(next)));
            Ok((fetched, next))
        })
        .await
    }
}

impl Broker for SimBroker {
    fn partitions<'a>(&'a self, topic: &'a str) -> BrokerFuture<'a, u32> {
        Box::pin(self.request(|state| Ok(state.topic(topic)?.partitions.len() as u32)))
    }

    fn bounds<'a>(&'a self, topic: &'a str, partition: u32) -> BrokerFuture<'a, Bounds> {
        Box::pin(self.request(move |state| {
            let topic_id = Some(state.topic(topic)?.id);
            state.partition(topic, partition).map(|it| Bounds {
                first: it.first,
                end: it.readable_end(),
                topic_id,
            })
        }))
    }

    fn high_watermark<'a>(&'a self, topic: &'a str, at: u32) -> BrokerFuture<'a, Option<u64>> {
        let end = self.0.state.lock().partition(topic, at).map(|it| Some(it.end));
        Box::pin(async { end })
    }

    fn read(
        &self,
        topic: &str,
        at: u32,
        from: u64,
    ) -> BoxStream<'static, Result<Fetched, BrokerError>> {
        let resets = self.0.state.lock().resets;
        let next = move |(broker, topic, from, must_wait): (Self, String, u64, bool)| async move {
            let (fetched, next) = match broker.fetch((&topic, at), (from, resets), must_wait).await
            {
                Ok((fetched, next)) => (fetched.into_iter().map(Ok).collect(), next),
                Err(error) => (vec![Err(error)], from),
            };
            Some((stream::iter(fetched), (broker, topic, next, true)))
        };
        stream::unfold((self.clone(), topic.to_owned(), from, false), next).flatten().boxed()
    }

    fn publish<'a>(&'a self, topic: &'a str, messages: Vec<Message>) -> BrokerFuture<'a, ()> {
        Box::pin(self.request(move |state| {
            self.0.changed.notify_waiters();
            // The connection may fail after any number of the messages, including all.
            let stored =
                if state.has_fault() { state.rng.index(messages.len() + 1) } else { usize::MAX };
            for message in messages.into_iter().take(stored) {
                if message.value.as_ref().is_some_and(|it| it.len() > state.max_bytes) {
                    return Err(BrokerError::Rejected("the message is too large".into()));
                }
                state.append(topic, message)?;
            }
            let lost = || BrokerError::Unavailable("the acknowledgement was lost".into());
            (stored == usize::MAX).then_some(()).ok_or_else(lost)
        }))
    }
}
