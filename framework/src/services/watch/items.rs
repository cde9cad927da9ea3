//! The part of a watch that does not depend on the application's types: its undecoded items and
//! its cursor.

use std::{
    collections::VecDeque,
    sync::Arc,
    task::{Context, Poll, ready},
};

use duractor_journal::Seq;
use futures_util::{
    StreamExt,
    stream::{self, BoxStream},
};

use super::{
    cursor::WatchCursor,
    reader::{self, Connection, Item, Page, Wanted},
    wire::Start,
};
use crate::services::query::error::QueryError;

pub(super) struct Items {
    pub(super) connection: Arc<dyn Connection>,
    wanted: Wanted,
    pages: BoxStream<'static, Result<Page, QueryError>>,
    /// The items that are not completely yielded.
    queue: VecDeque<Item>,
    /// The cursor after the last page, if there was one.
    end: Option<WatchCursor>,
    pub(super) cursor: Option<WatchCursor>,
}

impl Items {
    pub(super) fn new(
        connection: Arc<dyn Connection>,
        wanted: Wanted,
        (from, cursor): (Start, Option<WatchCursor>),
    ) -> Self {
        let lineage = cursor.and_then(|cursor| cursor.lineage);
        let pages = reader::pages(connection.clone(), (from, lineage), wanted);
        // A state has no parts.
        let cursor = cursor
            .map(|it| if wanted == Wanted::States { WatchCursor { part: 0, ..it } } else { it });
        Self { connection, wanted, pages, queue: VecDeque::new(), end: None, cursor }
    }

    /// Returns the items from another position.
    pub(super) fn restart(self, from: Start, cursor: Option<WatchCursor>) -> Self {
        Self::new(self.connection, self.wanted, (from, cursor))
    }

    pub(super) fn has_started(&self) -> bool {
        self.end.is_some()
    }

    /// Returns the next item, and how many of its parts have been yielded.
    pub(super) fn front(&self) -> Option<(&Item, usize)> {
        Some((self.queue.front()?, self.cursor.map_or(0, |cursor| cursor.part)))
    }

    /// Replaces the empty queue with the next page. Returns `None` after an error.
    pub(super) fn poll_page(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<(), QueryError>>> {
        let page = ready!(self.pages.poll_next_unpin(cx));
        Poll::Ready(page.map(|page| {
            let Page { lineage, items, through } = page?;
            self.queue = items;
            self.end = Some(WatchCursor { lineage: Some(lineage), seq: through, part: 0 });
            self.move_to_front(self.cursor.map_or(0, |cursor| cursor.part));
            Ok(())
        }))
    }

    /// Records that a part of the next item has been yielded, and that others remain.
    pub(super) fn step(&mut self) {
        if let Some(cursor) = &mut self.cursor {
            cursor.part += 1;
        }
    }

    /// Records that the next item has been yielded.
    pub(super) fn pop(&mut self) {
        self.queue.pop_front();
        self.move_to_front(0);
    }

    /// Ends the stream, and leaves the cursor where it is.
    pub(super) fn close(&mut self) {
        self.queue.clear();
        self.pages = stream::empty().boxed();
    }

    fn move_to_front(&mut self, part: usize) {
        self.cursor = match self.queue.front() {
            None => self.end,
            Some(Item::Record(next)) => {
                let seq = Seq(next.seq.0.saturating_sub(1));
                self.end.map(|end| WatchCursor { seq, part, ..end })
            }
            Some(Item::State(_)) => self.cursor,
        };
    }
}
