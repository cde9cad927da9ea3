//! A reader that takes a few events from a query, and resumes it elsewhere from the cursor's text.

use duractor::{
    Client,
    query::{Change, EventCursor, Events, QueryError},
};
use tokio::time::timeout_at;

use super::{
    entities::{Entity, Fact, Kind, Lists, query},
    world::World,
};
use crate::scenarios::{deployment::Deployment, prelude::*};

/// How long one stream is read under load, and at the end.
const SIP_TIME: Duration = Duration::from_millis(150);
const DRAIN_TIME: Duration = Duration::from_secs(5);

/// What one stream has yielded.
struct Part {
    changes: Vec<Change<Fact>>,
    cursor: String,
    /// The error that ended the stream, or `Ok` if it was complete. `None` if it did not end.
    end: Option<Result<(), QueryError>>,
}

pub(super) struct QueryReader {
    world: Arc<World>,
    rng: Rng,
    kind: Kind,
    pub(super) is_tagged: bool,
    client: Option<Client>,
    cursor: String,
    /// The fold of everything that was yielded.
    pub(super) lists: Lists,
}

impl QueryReader {
    pub(super) fn new(world: &Arc<World>, kind: Kind, is_tagged: bool, rng: &mut Rng) -> Self {
        let (world, cursor) = (world.clone(), EventCursor::default().to_string());
        Self { world, rng: rng.fork(), kind, is_tagged, client: None, cursor, lists: Lists::new() }
    }

    /// Reads until the load ends.
    pub(super) async fn follow(mut self) -> Self {
        let world = self.world.clone();
        if !world.is_standalone() && self.rng.chance(0.5) {
            let (machines, seed) = (world.machines(), self.rng.next_u64());
            self.client = connect_client(machines, seed).await.ok();
        }
        while !world.run.notes().is_ending {
            sleep(Duration::from_millis(1 + self.rng.below(300))).await;
            let (is_live, most) = (self.rng.chance(0.5), 1 + self.rng.index(12));
            // The next stream continues after any failure.
            let _ = self.read(is_live, most, SIP_TIME).await;
        }
        self
    }

    /// Reads everything that is left.
    pub(super) async fn drain(&mut self) -> Result<(), String> {
        self.read(false, usize::MAX, DRAIN_TIME).await
    }

    pub(super) async fn close(&mut self) {
        if let Some(client) = self.client.take() {
            client.shutdown().await;
        }
    }

    /// Reads from one stream. Fails unless it ends without an error.
    async fn read(&mut self, is_live: bool, most: usize, time: Duration) -> Result<(), String> {
        let (world, query) = (&self.world, query(&[self.kind], self.is_tagged));
        let cursor: EventCursor = self.cursor.parse().map_err(|it: QueryError| it.to_string())?;
        let read = move |events: Events<Fact>| {
            let events = events.after(cursor);
            take(if is_live { events.live() } else { events }, most, time)
        };
        let (part, counter) = match self.client.as_ref().filter(|_| self.rng.chance(0.4)) {
            Some(client) => (read(client.events_of(query)).await, "queries_resumed_on_client"),
            None => {
                let read = move |node: Arc<Node>| async move {
                    Ok::<_, String>(read(node.events_of(query)).await)
                };
                (world.on(world.any_node(&mut self.rng), read).await?, "queries_resumed_on_node")
            }
        };
        let Part { changes, cursor, end } = part;
        let count = changes.len();
        world.log_step(20 + count as u64, || format!("query: {count} to {cursor}, {end:?}"));
        if count > 0 {
            world.count(counter);
        }
        for change in changes {
            let list = self.lists.entry(Entity::of(&change.entity)).or_default();
            change.event().inspect(|fact| fact.fold_into(list));
        }
        self.cursor = cursor;
        match end.ok_or("the stream did not end")? {
            Ok(()) => Ok(()),
            Err(error @ (QueryError::Failed(_) | QueryError::Unavailable { .. })) => {
                Err(error.to_string())
            }
            Err(error) => {
                world.violated(format!("S: a resumed query failed: {error}"));
                Err(error.to_string())
            }
        }
    }
}

async fn take(mut events: Events<Fact>, most: usize, time: Duration) -> Part {
    let (until, mut changes, mut end) = (Instant::now() + time, Vec::new(), None);
    while changes.len() < most && end.is_none() {
        match timeout_at(until, events.next()).await {
            Ok(Some(Ok(change))) => changes.push(change),
            Ok(last) => end = Some(last.transpose().map(drop)),
            Err(_) => break,
        }
    }
    Part { changes, cursor: events.cursor().to_string(), end }
}
