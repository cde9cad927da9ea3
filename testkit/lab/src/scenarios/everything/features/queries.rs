//! A reader that takes a few events from a query, and resumes it elsewhere from the cursor's text:
//! on another node, or on a client outside the cluster. It neither skips nor repeats an event.

use duractor::query::{EventCursor, EventQuery, Events, QueryError};

use super::super::{
    entities::{TAGS, tags_of},
    prelude::*,
};

/// How long one stream is read under load, and afterwards.
const SIP_TIME: Duration = Duration::from_millis(150);
const DRAIN_TIME: Duration = Duration::from_secs(5);

/// The reader of the last load, and the deployment that it has read from.
#[derive(Default)]
pub(crate) struct Queries(Mutex<Option<(Arc<World>, Reader)>>);

struct Reader {
    is_tagged: bool,
    cursor: String,
    /// Everything that the query has yielded, by diary.
    entries: BTreeMap<usize, Vec<Entry>>,
}

impl Reader {
    fn query(&self) -> EventQuery<Entry> {
        let tags = TAGS.iter().filter(|_| self.is_tagged);
        tags.fold(entities::query::<0>(), |query, (tag, _)| query.tag(*tag))
    }

    /// Reads up to `most` events. Returns whether the stream has ended.
    async fn read(
        &mut self,
        events: Events<Entry>,
        most: usize,
        time: Duration,
    ) -> Result<bool, QueryError> {
        let (mut events, until) = (events.after(self.cursor.parse()?), Instant::now() + time);
        for _ in 0..most {
            let next = tokio::time::timeout_at(until, events.next()).await;
            self.cursor = events.cursor().to_string();
            let Ok(next) = next else { break };
            let Some(change) = next.transpose()? else { return Ok(true) };
            let diary = entities::diary_of(&change.entity).expect("only diaries are selected");
            self.entries.entry(diary).or_default().extend(change.event());
        }
        Ok(false)
    }
}

/// Returns whether a query can go on after an error. Fails unless faults explain it.
fn can_continue(swarm: &Swarm, error: &QueryError) -> Checked<bool> {
    match error {
        QueryError::Failed(_) | QueryError::Unavailable { .. } => Ok(true),
        // A promotion or a database's failover can begin a lineage without losing a write.
        QueryError::OtherLineage { .. } if swarm.has(Name::Sites) || swarm.has(Name::Postgres) => {
            Ok(false)
        }
        error => violated(format!("S: a resumed query failed: {error}")),
    }
}

impl Feature for Queries {
    fn work<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(async move {
            let (world, mut client) = (swarm.primary(), Client::new(swarm, rng));
            let (is_tagged, cursor) = (client.rng.chance(0.3), EventCursor::default().to_string());
            let mut reader = Reader { is_tagged, cursor, entries: BTreeMap::new() };
            let outside = match !world.is_standalone() && client.rng.chance(0.5) {
                true => connect_client(world.machines(), client.rng.next_u64()).await.ok(),
                false => None,
            };
            while client.pause(4).await {
                let (query, rng) = (reader.query(), &mut client.rng);
                let (is_live, most) = (rng.chance(0.5), 1 + rng.index(12));
                let mut read = async |events: Events<Entry>| {
                    reader.read(if is_live { events.live() } else { events }, most, SIP_TIME).await
                };
                let outcome = match outside.as_ref().filter(|_| rng.chance(0.4)) {
                    Some(outside) => Ok(read(outside.events_of(query)).await),
                    None => {
                        let read = async |node: &Node| read(node.events_of(query)).await;
                        world.run_on(world.any_node(rng), RECOVERY, read).await
                    }
                };
                world.log_step(20, || format!("the query is at {}: {outcome:?}", reader.cursor));
                match outcome {
                    Ok(Err(error)) if !can_continue(swarm, &error)? => break,
                    Ok(Ok(_)) => world.count("queries_resumed"),
                    _ => {}
                }
            }
            if let Some(outside) = outside {
                outside.shutdown().await;
            }
            *self.0.lock() = Some((world, reader));
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let last = self.0.lock().take().filter(|_| !swarm.has_forked());
        Box::pin(async move {
            let Some((world, mut reader)) = last else { return Ok(()) };
            let drain = async || {
                let read = async |node: &Node| {
                    reader.read(node.events_of(reader.query()), usize::MAX, DRAIN_TIME).await
                };
                match world.run_on(world.next_node(), RECOVERY, read).await? {
                    Ok(has_ended) => has_ended.then_some(Ok(true)).ok_or("it does not end".into()),
                    Err(error) => match can_continue(swarm, &error) {
                        Ok(true) => Err(error.to_string()),
                        cannot => Ok(cannot),
                    },
                }
            };
            let is_complete = world.eventually("a query", drain).await??;
            // A former primary has the same events only once it has caught up.
            let is_complete = is_complete && Arc::ptr_eq(&world, &swarm.primary());
            for diary in (0..swarm.diaries()).filter(|diary| entities::kind_of(*diary) == 0) {
                let Some(mut expected) = swarm.contents().diaries.swap_remove(diary) else {
                    continue;
                };
                expected.retain(|entry| !reader.is_tagged || tags_of(*entry).next().is_some());
                let found = reader.entries.remove(&diary).unwrap_or_default();
                if !expected.starts_with(&found) || (is_complete && found != expected) {
                    let what = format!("{found:?} for diary {diary}, not {expected:?}");
                    return violated(format!("A: a resumed query yielded {what}"));
                }
                swarm.run.acted(Name::Queries, (!found.is_empty()).then(|| entities::id_of(diary)));
            }
            Ok(())
        })
    }
}
