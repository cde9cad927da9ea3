//! One shard's part of a merge, and the task that reads a page ahead for it.

use std::{
    collections::VecDeque,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    task::{Context, Poll, ready},
    time::Duration,
};

use duractor_journal::{EventRecord, Position, ShardId, follow::Page};
use futures_util::future::pending;
use tokio::sync::mpsc;

use super::{cursor::Mark, error::QueryError, reader::Reader, source::Source, wire::detach};
use crate::{
    entity::error::AskError,
    support::{
        stream_budget::{Account, ReadAhead},
        task::{AbortOnDrop, spawn},
    },
};

/// How often the end moves because states were superseded, so that a slow reader still ends.
const MAX_EXTENSIONS: usize = 8;

/// The position of a merge in one shard.
#[derive(Clone, Copy)]
pub(super) struct Lane {
    pub(super) mark: Mark,
    /// The position at which the lane has caught up, once that is known.
    pub(super) end: Option<Position>,
    /// How often that has moved.
    extensions: usize,
}

/// The records after a lane's mark that have been read.
pub(super) struct Buffer {
    /// The rest of the current page, the end of that page, and its size.
    pub(super) records: VecDeque<EventRecord>,
    pub(super) through: Position,
    page_bytes: usize,
    pages: mpsc::Receiver<Result<Delivery, QueryError>>,
    /// The size of the current page and the next one.
    bytes: Arc<AtomicUsize>,
    _task: AbortOnDrop,
}

/// The buffer of each lane, unless it is yet to be started or was discarded.
pub(super) type Buffers = Vec<Option<Buffer>>;

impl ReadAhead for Buffers {
    fn bytes(&self) -> usize {
        self.iter().flatten().map(|it| it.bytes.load(Relaxed)).sum()
    }

    fn discard(&mut self) {
        self.iter_mut().for_each(|it| drop(it.take_if(|it| it.bytes.load(Relaxed) > 0)));
    }
}

struct Delivery {
    lineage: u64,
    end: Position,
    extensions: usize,
    has_gap: bool,
    page: Page,
    bytes: usize,
}

impl Lane {
    pub(super) fn new(mark: Mark) -> Self {
        Self { mark, end: None, extensions: 0 }
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.end.is_some_and(|end| self.mark.complete() >= end)
    }
}

impl Buffer {
    /// Replaces the finished page with the next. Returns its lineage, and whether the lane has a gap.
    pub(super) fn poll_page(
        &mut self,
        cx: &mut Context<'_>,
        lane: &mut Lane,
    ) -> Poll<Result<(u64, bool), QueryError>> {
        self.records = VecDeque::new();
        self.bytes.fetch_sub(std::mem::take(&mut self.page_bytes), Relaxed);
        let delivery = ready!(self.pages.poll_recv(cx));
        let Delivery { lineage, end, extensions, has_gap, page, bytes } =
            delivery.unwrap_or(Err(AskError::ShuttingDown.into()))?;
        (self.records, self.through, self.page_bytes) = (page.records.into(), page.through, bytes);
        (lane.end, lane.extensions) = (Some(end), extensions);
        let Mark { position, part } = lane.mark;
        if let Some(hash) = part.filter(|_| position.index() == 0) {
            self.records.retain(|it| (it.position, it.entity.hash64()) > (position, hash));
        }
        if self.records.is_empty() && self.through >= position {
            lane.mark = Mark::after(self.through);
        }
        Poll::Ready(Ok((lineage, has_gap)))
    }
}

/// The task that fills a buffer.
pub(super) struct Filler {
    pub(super) source: Source,
    pub(super) reader: Reader,
    pub(super) shard: ShardId,
    pub(super) lane: Lane,
    /// The lineage of the lane's mark, if it is not at the start.
    pub(super) lineage: Option<u64>,
    pub(super) is_live: bool,
    pub(super) patience: Duration,
    pub(super) account: Weak<Account<Buffers>>,
}

impl Filler {
    pub(super) fn start(self) -> Buffer {
        let ((sender, pages), bytes) = (mpsc::channel(1), Arc::<AtomicUsize>::default());
        let (source, through, held) =
            (self.source.clone(), self.lane.mark.complete(), bytes.clone());
        let task = spawn(Box::pin(async move {
            let closing = async {
                match source.node() {
                    Some(shared) => shared.status.closing().await,
                    None => pending().await,
                }
            };
            let read = tokio::select! {
                biased;
                () = closing => Err(source.closed_error().unwrap_or(AskError::ShuttingDown).into()),
                read = self.read(&sender, &held) => read,
            };
            if let Err(error) = read {
                let _ = sender.send(Err(error)).await;
            }
        }));
        let (records, _task) = (VecDeque::new(), AbortOnDrop::new(&task));
        Buffer { records, through, page_bytes: 0, pages, bytes, _task }
    }

    /// Sends the shard's pages, starting with an empty one.
    async fn read(
        self,
        sender: &mpsc::Sender<Result<Delivery, QueryError>>,
        held: &AtomicUsize,
    ) -> Result<(), QueryError> {
        let Self { source, mut reader, shard, lane, lineage, is_live, patience, account } = self;
        let (mark, failed) = (lane.mark, |error| QueryError::of_read(shard, error));
        let found = reader.end().await.map_err(failed)?;
        check_lineage(lineage, reader.lineage)?;
        if mark.position > found.committed {
            return Err(QueryError::CursorAhead { shard });
        }
        let mut end = lane.end.unwrap_or(found.acknowledged.max(mark.position));
        // Only a cursor has a lineage. Without one, the stream starts at the oldest remaining event.
        let is_resumed = lineage.is_some() && lane.end.is_none() && mark.complete() < end;
        let has_gap = is_resumed && reader.has_gap().await.map_err(failed)?;
        let mut extensions = if mark.complete() < end { lane.extensions } else { MAX_EXTENSIONS };
        let mut page = Page { records: Vec::new(), through: mark.complete() };
        let mut place = sender.reserve().await;
        loop {
            if page.through >= end {
                reader.set_patience(patience);
            }
            let is_last = !is_live && page.through >= end;
            if is_last {
                page.records.retain(|record| record.position <= end);
                page.through = end;
            }
            let is_behind = page.through < found.acknowledged;
            page.records.shrink_to_fit();
            let bytes = page.records.iter_mut().map(detach).sum();
            held.fetch_add(bytes, Relaxed);
            let Ok(permit) = place else { return Ok(()) };
            let lineage = reader.lineage;
            permit.send(Ok(Delivery { lineage, end, extensions, has_gap, page, bytes }));
            account.upgrade().filter(|_| bytes > 0).inspect(|it| it.filled());
            if is_last {
                return Ok(());
            }
            place = sender.reserve().await;
            let next = Box::pin(reader.next());
            let next = if is_behind { source.budget().in_turn(next).await } else { next.await };
            page = next.map_err(failed)?;
            while page.through >= end && extensions < MAX_EXTENSIONS {
                match reader.extended(end).await.map_err(failed)? {
                    Some(later) => (end, extensions) = (later, extensions + 1),
                    None => extensions = MAX_EXTENSIONS,
                }
            }
        }
    }
}

pub(super) fn check_lineage(cursor: Option<u64>, current: u64) -> Result<(), QueryError> {
    match cursor {
        Some(cursor) if cursor != current => Err(QueryError::OtherLineage { cursor, current }),
        _ => Ok(()),
    }
}
