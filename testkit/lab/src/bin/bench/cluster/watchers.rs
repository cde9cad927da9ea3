//! A node's idle watchers, each of an entity on another node.

use duractor_lab::process::WholeNode;
use tokio::task::JoinHandle;

use crate::{
    entity::{Note, Notes},
    prelude::*,
};

/// The number of watchers that start or end concurrently.
const AT_ONCE: usize = 256;
/// How long the owners take to forget an entity that is no longer watched.
const LINGER: Duration = Duration::from_secs(5);

/// A watched entity, and the task that returns whether its watcher received an event.
type Watcher = (EntityRef<Notes>, JoinHandle<bool>);

#[derive(Default)]
pub(super) struct Watchers(Mutex<Vec<Watcher>>);

impl Watchers {
    pub(super) async fn start(&self, whole: &WholeNode, count: usize) -> Result {
        let me = whole.cluster.me().node;
        let mut entities = Vec::new();
        for number in 0.. {
            if entities.len() == count {
                break;
            }
            let entity = whole.node.entity::<Notes>(&format!("idle-{me}-{number}"))?;
            entities.extend((entity.owner() != Some(me)).then_some(entity));
        }
        let started = stream::iter(entities).map(start).buffer_unordered(AT_ONCE);
        let watchers = started.try_collect().await?;
        *self.0.lock() = watchers;
        Ok(())
    }

    /// Ends each watcher with an event, which shows that it was working.
    pub(super) async fn end(&self) -> Result {
        let watchers = std::mem::take(&mut *self.0.lock());
        stream::iter(watchers).map(end).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        sleep(LINGER).await;
        Ok(())
    }
}

async fn start(entity: EntityRef<Notes>) -> Result<Watcher> {
    let mut watch = entity.watch().starting_now().started().await?;
    Ok((entity, tokio::spawn(async move { matches!(watch.next().await, Some(Ok(_))) })))
}

async fn end((entity, task): Watcher) -> Result {
    entity.ask(Note { data: Bytes::new(), times: 1 }).await?;
    if task.await? { Ok(()) } else { Err("a watcher failed".into()) }
}
