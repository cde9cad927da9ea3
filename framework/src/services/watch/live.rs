//! Subscribing to an entity's live output.

use std::{
    collections::BTreeSet,
    fmt, mem,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};
use tokio::time::sleep;

use super::{
    reader::{Connection, Reader},
    wire::{Body, Phase, Request, Start},
};
use crate::{
    codec::event::Event,
    runtime::live::{Cursor, Entry, Join, Page},
    services::query::error::QueryError,
};

/// The delay between requests to an owner whose release has no live output.
const OLD_OWNER_DELAY: Duration = Duration::from_secs(1);

/// An item of an entity's live output. `call` is the number of a call to an activity, which all of
/// its attempts share, or `None` for the output of handlers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Live<V> {
    /// The values of an attempt follow from their beginning. Discard those that you have for this
    /// call. No value of an earlier attempt follows.
    Started {
        /// The call.
        call: u64,
    },
    /// A value that was emitted.
    Value {
        /// The call, if an activity has emitted the value.
        call: Option<u64>,
        /// The value.
        value: V,
    },
    /// The attempt has succeeded, failed or been lost. The entity's events tell which.
    Ended {
        /// The call.
        call: u64,
    },
    /// Values may be missing here, because they exceeded the limit, the entity has moved, or they have
    /// a version that this release cannot decode.
    Missed {
        /// The call, if an activity has emitted the values.
        call: Option<u64>,
    },
}

/// The entity of a [`Subscription`]. A reference to an [`EntityRef`](crate::EntityRef) or a
/// [`ClientRef`](crate::client::ClientRef) converts into it.
pub struct Source(pub(crate) Arc<dyn Connection>);

/// A stream of the values of type `V` that an entity's [activities](crate::activity::Attempt::emit)
/// and [handlers](crate::Effect::emit) emit. Values of other types are left out.
///
/// It begins with what the running attempts have emitted, and follows the entity through failovers.
/// The owner keeps the newest 1 MiB of each entity's output, counting 100 bytes extra for each
/// value. A slow consumer delays nobody, and gets [`Live::Missed`] if it falls behind that, or is
/// more than 10 seconds behind an attempt that has ended.
///
/// An error ends the stream, as in a [`Watch`](super::Watch). Dropping the future of `next` loses
/// nothing.
#[must_use = "streams do nothing unless polled"]
pub struct Subscription<V>(BoxStream<'static, Result<Live<V>, QueryError>>);

impl<V: Event> Subscription<V> {
    /// Subscribes to an entity, and waits until its owner has accepted that. The entity need not
    /// exist, and is neither loaded nor kept in memory.
    ///
    /// # Errors
    ///
    /// Fails like [`Watch::started`](super::Watch::started).
    pub async fn to(entity: impl Into<Source>) -> Result<Self, QueryError> {
        let (phase, from, live) = (Phase::Open, Start::Now, Some(Cursor::default()));
        let request = Request { phase, from, wants_state: false, awaited: Vec::new(), live };
        let reader = Reader::new(entity.into().0, request);
        let mut subscriber = Subscriber { reader, join: None, open: BTreeSet::new() };
        let first = subscriber.next::<V>().await?;
        let rest = stream::try_unfold(subscriber, async |mut subscriber| {
            Ok::<_, QueryError>(Some((subscriber.next::<V>().await?, subscriber)))
        });
        let pages = stream::iter([Ok(first)]).chain(rest);
        Ok(Self(pages.map_ok(|page| stream::iter(page).map(Ok)).try_flatten().boxed()))
    }
}

struct Subscriber {
    reader: Reader,
    /// The latest time that it has joined a channel.
    join: Option<Join>,
    /// The calls that have had `Started`, and no `Ended` yet.
    open: BTreeSet<u64>,
}

impl Subscriber {
    async fn next<V: Event>(&mut self) -> Result<Vec<Live<V>>, QueryError> {
        let body = self.reader.reply().await?.body;
        let is_first = mem::replace(&mut self.reader.request.phase, Phase::Wait) == Phase::Open;
        let Body::Live(page) = body else {
            sleep(if is_first { Duration::ZERO } else { OLD_OWNER_DELAY }).await;
            return Ok(Vec::new());
        };
        self.reader.request.live = Some(page.end);
        Ok(self.items(page))
    }

    fn items<V: Event>(&mut self, Page { join, entries, end }: Page) -> Vec<Live<V>> {
        let (first, mut items) = (end.next.saturating_sub(entries.len() as u64), Vec::new());
        if let Some(join) = join {
            items.extend(self.join.is_some().then_some(Live::Missed { call: None }));
            for call in mem::replace(&mut self.open, join.running.keys().copied().collect()) {
                items.extend([Live::Missed { call: Some(call) }, Live::Ended { call }]);
            }
            for (&call, began) in &join.running {
                items.push(Live::Started { call });
                items.extend((began + 1 < first).then_some(Live::Missed { call: Some(call) }));
            }
            self.join = Some(join);
        }
        let Join { at, running } = self.join.get_or_insert_default();
        for (number, entry) in (first..).zip(entries) {
            // Of the entries before the join, only the values of the running attempts count.
            let is_running = |call| running.get(&call).is_some_and(|began| *began < number);
            match entry {
                Entry::Value(call, value) if number >= *at || call.is_some_and(is_running) => {
                    match value.decode() {
                        Ok(all) => {
                            items.extend(all.into_iter().map(|value| Live::Value { call, value }))
                        }
                        Err(_) => items.push(Live::Missed { call }),
                    }
                }
                Entry::Started(call) if number >= *at => {
                    self.open.insert(call);
                    items.push(Live::Started { call });
                }
                Entry::Ended(call) if number >= *at => {
                    self.open.remove(&call);
                    items.push(Live::Ended { call });
                }
                _ => {}
            }
        }
        items
    }
}

impl<V> Stream for Subscription<V> {
    type Item = Result<Live<V>, QueryError>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().0.poll_next_unpin(cx)
    }
}

impl<V> fmt::Debug for Subscription<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Subscription").finish_non_exhaustive()
    }
}
