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
    wire::{Phase, Start},
};
use crate::{
    services::query::{error::QueryError, wire::detach},
    support::stream_budget::{Account, ReadAhead},
};

/// The items of a page after the next one, and their size. They are `None` once discarded.
struct Rest(Option<VecDeque<Item>>, usize);

impl ReadAhead for Rest {
    fn bytes(&self) -> usize {
        self.1
    }

    fn discard(&mut self) {
        *self = Self(None, 0);
    }
}

pub(super) struct Items {
    pub(super) connection: Arc<dyn Connection>,
    wanted: Wanted,
    pages: BoxStream<'static, Result<Page, QueryError>>,
    /// The next item that is not completely yielded.
    front: Option<Item>,
    rest: Option<Arc<Account<Rest>>>,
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
        let pages = reader::pages(connection.clone(), (from, lineage), (wanted, Phase::Open));
        // A state has no parts.
        let cursor = cursor
            .map(|it| if wanted == Wanted::States { WatchCursor { part: 0, ..it } } else { it });
        Self { connection, wanted, pages, front: None, rest: None, end: None, cursor }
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
        Some((self.front.as_ref()?, self.cursor.map_or(0, |cursor| cursor.part)))
    }

    /// Replaces the finished page with the next. Returns `None` after an error.
    pub(super) fn poll_page(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<(), QueryError>>> {
        let page = ready!(self.pages.poll_next_unpin(cx));
        Poll::Ready(page.map(|page| {
            let Page { lineage, mut items, through } = page?;
            let size = |item: &mut _| if let Item::Record(it) = item { detach(it) } else { 0 };
            let bytes = items.iter_mut().map(size).sum();
            self.front = items.pop_front();
            self.rest = (!items.is_empty())
                .then(|| self.connection.budget().open(Rest(Some(items), bytes)));
            self.rest.iter().for_each(Account::filled);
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
        let next =
            self.rest.as_ref().map(|rest| rest.take(|it| it.0.as_mut().map(VecDeque::pop_front)));
        if let (Some(None), Some(Item::Record(last)), Some(end)) =
            (&next, &self.front, &mut self.end)
        {
            end.seq = last.seq;
            let from = (Start::After(end.seq), end.lineage);
            self.pages = reader::pages(self.connection.clone(), from, (self.wanted, Phase::Resume));
        }
        self.front = next.flatten().flatten();
        self.rest.take_if(|_| self.front.is_none());
        self.move_to_front(0);
    }

    /// Ends the stream, and leaves the cursor where it is.
    pub(super) fn close(&mut self) {
        (self.front, self.rest) = (None, None);
        self.pages = stream::empty().boxed();
    }

    fn move_to_front(&mut self, part: usize) {
        self.cursor = match &self.front {
            None => self.end,
            Some(Item::Record(next)) => {
                let seq = Seq(next.seq.0.saturating_sub(1));
                self.end.map(|end| WatchCursor { seq, part, ..end })
            }
            Some(Item::State(_)) => self.cursor,
        };
    }
}
