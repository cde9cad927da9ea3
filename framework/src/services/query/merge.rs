//! Merging the records of all shards into one stream with a cursor.

use std::{
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use duractor_journal::{EventRecord, Position, ShardId, ShardMap, follow::Filter};
use futures_util::{
    FutureExt,
    future::{BoxFuture, Shared, try_join_all},
};
use tokio::{runtime::Handle, task::coop::unconstrained};

use super::{
    cursor::{EventCursor, Mark, Place},
    error::QueryError,
    lane::{Buffer, Buffers, Filler, Lane, check_lineage},
    owner::LONG_POLL,
    reader::Reader,
    source::Source,
};
use crate::support::{
    stream_budget::Account,
    task::{AbortOnDrop, spawn},
};

/// How long a shard may be unavailable by default, unless the stream is live.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(30);

type Lookup = Shared<BoxFuture<'static, Result<Place, QueryError>>>;

/// The records of all shards that match a filter.
pub(crate) struct Merge {
    source: Source,
    filter: Arc<Filter>,
    pub(crate) is_live: bool,
    /// How long a live merge that has caught up may take to pass commits that do not match. It can
    /// take twice as long to pass those of another node.
    pub(crate) patience: Duration,
    pub(crate) timeout: Option<Duration>,
    /// The cursor, while there are no lanes.
    place: Place,
    /// The lookup of [`Place::Now`], and the task that drives it.
    lookup: Option<(Lookup, Option<AbortOnDrop>)>,
    lineage: Option<u64>,
    lanes: Vec<Lane>,
    /// The shards that the lanes were started for.
    map: ShardMap,
    buffers: Arc<Account<Buffers>>,
    /// The lane of the last record, and its mark once that record is finished.
    current: Option<(usize, Mark)>,
    /// Whether the cursor has advanced since this was cleared.
    pub(super) has_advanced: bool,
    /// Whether selected events after the cursor that the merge resumed from may be deleted.
    pub(crate) has_gap: bool,
    has_failed: bool,
}

impl Merge {
    pub(crate) fn new(source: Source, filter: Filter) -> Self {
        Self {
            map: source.map().get(),
            buffers: source.budget().open(Buffers::new()),
            source,
            filter: Arc::new(filter),
            is_live: false,
            patience: LONG_POLL,
            timeout: None,
            place: Place::Start,
            lookup: None,
            lineage: None,
            lanes: Vec::new(),
            current: None,
            has_advanced: false,
            has_gap: false,
            has_failed: false,
        }
    }

    pub(super) fn source(&self) -> &Source {
        &self.source
    }

    pub(crate) fn cursor(&self) -> EventCursor {
        let looked_up = || self.lookup.as_ref()?.0.peek()?.clone().ok();
        EventCursor(match self.lineage.filter(|_| !self.lanes.is_empty()) {
            Some(lineage) => {
                Place::At { lineage, marks: self.lanes.iter().map(|lane| lane.mark).collect() }
            }
            None => looked_up().unwrap_or_else(|| self.place.clone()),
        })
    }

    /// Stops reading. The next poll starts again from the cursor, with the current settings.
    pub(crate) fn restart(&mut self) {
        self.buffers.take(Vec::clear);
        self.forget_lanes();
    }

    fn forget_lanes(&mut self) {
        self.place = self.cursor().0;
        (self.lanes, self.current, self.has_failed) = (Vec::new(), None, false);
    }

    /// Moves to a cursor.
    pub(crate) fn seek(&mut self, cursor: EventCursor) {
        self.restart();
        (self.place, self.lookup) = (cursor.0, None);
        self.has_gap = false;
        if self.place == Place::Now && Handle::try_current().is_ok() {
            let lookup = self.look_up();
            // Ask at once, so that the caller's next command comes later.
            let task = unconstrained(lookup.clone())
                .now_or_never()
                .is_none()
                .then(|| AbortOnDrop::new(&spawn(lookup.clone().map(drop).boxed())));
            self.lookup = Some((lookup, task));
        }
    }

    /// Looks up the cursor after everything that was acknowledged before the future is first polled.
    pub(crate) fn end(&self) -> BoxFuture<'static, Result<EventCursor, QueryError>> {
        self.look_up().map(|place| place.map(EventCursor)).boxed()
    }

    fn look_up(&self) -> Lookup {
        let timeout = self.timeout.or(Some(DEFAULT_TIMEOUT));
        let source = self.source.clone();
        let end = move |source: &Source, shard, map: &ShardMap| {
            let from = (Filter::default(), Position::ZERO);
            let mut reader = Reader::new(source.clone(), (shard, map), from, timeout);
            async move {
                let end = reader.end().await.map_err(|error| QueryError::of_read(shard, error))?;
                Ok::<_, QueryError>((reader.lineage, Mark::after(end.acknowledged)))
            }
        };
        let look_up = async move {
            let ends = loop {
                let map = source.map().get();
                let ends: Vec<_> = map.shards().map(|shard| end(&source, shard, &map)).collect();
                match try_join_all(ends).await {
                    Err(_) if source.map().count() > map.count() => {}
                    ends => break ends?,
                }
            };
            let lineage = ends.iter().map(|end| end.0).min().unwrap_or_default();
            Ok(Place::At { lineage, marks: ends.into_iter().map(|end| end.1).collect() })
        };
        look_up.boxed().shared()
    }

    /// Waits for the splits that the cursor's node knew of, and this one does not yet.
    fn await_splits(&self) -> Lookup {
        let (source, place) = (self.source.clone(), self.place.clone());
        let limit = self.timeout.unwrap_or(DEFAULT_TIMEOUT);
        let wait = async move {
            let is_standalone = source.node().is_some_and(|it| it.router.is_none());
            if let Place::At { marks, .. } = &place
                && let Ok(count) = u16::try_from(marks.len() - 1)
                && !is_standalone
            {
                // The caller reports the mismatch.
                let _ = tokio::time::timeout(limit, source.map().grown(count)).await;
            }
            Ok(place)
        };
        wait.boxed().shared()
    }

    pub(crate) fn is_caught_up(&self) -> bool {
        !self.lanes.is_empty() && self.lanes.iter().all(Lane::is_caught_up)
    }

    /// Waits until the end of every shard is known.
    pub(crate) fn poll_started(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), QueryError>> {
        if self.has_failed {
            self.restart();
        }
        let account = self.buffers.clone();
        let started = |buffers: &mut _, cx: &mut Context<'_>| {
            self.poll_lanes(cx, buffers, |lane, _| lane.end.is_none())
        };
        let filled = ready!(account.poll(cx, started));
        Poll::Ready(filled.inspect_err(|_| self.has_failed = true))
    }

    /// Finishes the previous record and returns the next one, which is the oldest available. An
    /// error ends the stream.
    pub(crate) fn poll_record(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<EventRecord, QueryError>>> {
        if self.has_failed {
            return Poll::Ready(None);
        }
        self.finish();
        self.buffers.clone().poll(cx, |buffers, cx| self.poll_oldest(cx, buffers))
    }

    fn poll_oldest(
        &mut self,
        cx: &mut Context<'_>,
        buffers: &mut Buffers,
    ) -> Poll<Option<Result<EventRecord, QueryError>>> {
        let is_live = self.is_live;
        let needs = |lane: &Lane, is_empty| is_empty && (is_live || !lane.is_caught_up());
        match self.poll_lanes(cx, buffers, needs) {
            Poll::Ready(Err(error)) => {
                self.has_failed = true;
                return Poll::Ready(Some(Err(error)));
            }
            Poll::Pending if !is_live => return Poll::Pending,
            _ => {}
        }
        let heads = buffers.iter_mut().enumerate().filter_map(|(at, it)| Some((at, it.as_mut()?)));
        let heads =
            heads.filter_map(|(at, lane)| Some((lane.records.front()?.timestamp, at, lane)));
        let oldest = heads.min_by_key(|head| head.0);
        let oldest = oldest.and_then(|(_, at, lane)| Some((at, lane.records.pop_front()?, lane)));
        let Some((at, record, lane)) = oldest else {
            return if is_live { Poll::Pending } else { Poll::Ready(None) };
        };
        let position = record.position;
        let finished = match lane.records.front() {
            None => Mark::after(lane.through),
            Some(_) if planted!(CursorSkipsPage) => Mark::after(lane.through),
            Some(next) if next.position > position => Mark::after(position),
            Some(_) => Mark { position, part: Some(record.entity.hash64()) },
        };
        self.current = Some((at, finished));
        Poll::Ready(Some(Ok(record)))
    }

    /// Moves the cursor past the last record.
    pub(crate) fn finish(&mut self) {
        if let Some((at, finished)) = self.current.take() {
            (self.lanes[at].mark, self.has_advanced) = (finished, true);
        }
    }

    /// Returns how many changes of the last record, which is at `position`, the cursor covers.
    pub(super) fn yielded(&self, position: Position) -> u64 {
        let mark = self.current.map(|(at, _)| self.lanes[at].mark);
        let mark = mark.filter(|mark| mark.position == position && position.index() > 0);
        mark.and_then(|mark| mark.part).unwrap_or(0)
    }

    /// Moves the cursor past one change of the last record, which has more.
    pub(super) fn step(&mut self, position: Position) {
        let part = Some(self.yielded(position) + 1);
        if let Some((at, _)) = self.current {
            self.lanes[at].mark = Mark { position, part };
        }
    }

    /// Receives pages until no lane `needs` one, given whether its buffer is empty. A split fails
    /// its shard's lane, and all lanes then start again from the cursor.
    fn poll_lanes(
        &mut self,
        cx: &mut Context<'_>,
        buffers: &mut Buffers,
        needs: impl Fn(&Lane, bool) -> bool,
    ) -> Poll<Result<(), QueryError>> {
        loop {
            let polled = ready!(self.poll_current_lanes(cx, buffers, &needs));
            if polled.is_ok() || !(1..self.source.map().count().into()).contains(&self.lanes.len())
            {
                return Poll::Ready(polled);
            }
            buffers.clear();
            self.forget_lanes();
        }
    }

    fn poll_current_lanes(
        &mut self,
        cx: &mut Context<'_>,
        buffers: &mut Buffers,
        needs: impl Fn(&Lane, bool) -> bool,
    ) -> Poll<Result<(), QueryError>> {
        if self.lanes.is_empty() {
            ready!(self.poll_start(cx))?;
            let lanes = (0..).map(ShardId).zip(&self.lanes);
            *buffers = lanes.map(|(shard, lane)| Some(self.buffer(shard, *lane))).collect();
        }
        let mut all = Poll::Ready(Ok(()));
        for (at, buffer) in buffers.iter_mut().enumerate() {
            while needs(&self.lanes[at], buffer.as_ref().is_none_or(|it| it.records.is_empty())) {
                let start = || self.buffer(ShardId(at as u16), self.lanes[at]);
                // The lane moves only if the page has the right lineage.
                let mut lane = self.lanes[at];
                let Poll::Ready(page) = buffer.get_or_insert_with(start).poll_page(cx, &mut lane)
                else {
                    all = Poll::Pending;
                    break;
                };
                let (lineage, has_gap) = page?;
                check_lineage(Some(*self.lineage.get_or_insert(lineage)), lineage)?;
                (self.lanes[at], self.has_advanced) = (lane, true);
                self.has_gap |= has_gap;
            }
        }
        all
    }

    /// Finds where the lanes start.
    fn poll_start(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), QueryError>> {
        let known = usize::from(self.source.map().count());
        let is_ahead = matches!(&self.place, Place::At { marks, .. } if marks.len() > known);
        if self.place == Place::Now || is_ahead {
            let (mut lookup, task) = self.lookup.take().unwrap_or_else(|| {
                (if is_ahead { self.await_splits() } else { self.look_up() }, None)
            });
            let Poll::Ready(place) = lookup.poll_unpin(cx) else {
                self.lookup = Some((lookup, task));
                return Poll::Pending;
            };
            self.place = place?;
        }
        let map = self.source.map().get();
        let shards = map.count();
        let (lineage, mut marks) = match self.place.clone() {
            Place::At { lineage, marks } => (Some(lineage), marks),
            Place::Start | Place::Now => (None, vec![Mark::default(); shards.into()]),
        };
        // A new shard has its parent's records with their positions.
        map.inherit(&mut marks);
        if marks.len() != usize::from(shards) {
            let cursor = marks.len();
            return Poll::Ready(Err(QueryError::OtherShardCount { cursor, current: shards }));
        }
        (self.lineage, self.lookup) = (lineage, None);
        (self.lanes, self.map) = (marks.into_iter().map(Lane::new).collect(), map);
        Poll::Ready(Ok(()))
    }

    fn buffer(&self, shard: ShardId, lane: Lane) -> Buffer {
        let (source, is_live) = (self.source.clone(), self.is_live);
        let timeout = self.timeout.or((!is_live).then_some(DEFAULT_TIMEOUT));
        let from = (Filter::clone(&self.filter), lane.mark.complete());
        let reader = Reader::new(source.clone(), (shard, &self.map), from, timeout);
        let (lineage, patience, account) =
            (self.lineage, self.patience, Arc::downgrade(&self.buffers));
        Filler { source, reader, shard, lane, lineage, is_live, patience, account }.start()
    }
}
