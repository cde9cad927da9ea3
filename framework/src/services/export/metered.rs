//! Passing an export's lines to its consumer in small chunks, within the budget for streams.

use std::sync::Arc;

use bytes::Bytes;
use duractor_journal::ShardId;
use futures_util::{FutureExt, Stream, stream};

use crate::{
    entity::error::AskError,
    support::{
        stream_budget::{Account, ReadAhead, StreamBudget},
        task::{AbortOnDrop, spawn},
    },
};

/// The size after which a chunk ends with its line.
const CHUNK_BYTES: usize = 64 << 10;

/// The producer of an export's lines.
pub(crate) trait Lines: Send + 'static {
    /// Returns the size of what has been read and not yet returned.
    fn held_bytes(&self) -> usize {
        0
    }

    /// Returns any number of whole lines, or `None` at the end.
    fn next(&mut self) -> impl Future<Output = Result<Option<Bytes>, AskError>> + Send;
}

/// An export between its reads. The producer is missing during a read, and once it is discarded.
struct Unread<L> {
    lines: Option<L>,
    text: Bytes,
    /// The size of the producer's data, and of the whole text.
    held: (usize, usize),
}

impl<L: Lines> ReadAhead for Unread<L> {
    const CAN_REREAD: bool = false;

    fn bytes(&self) -> usize {
        self.held.0 + self.held.1
    }

    fn discard(&mut self) {
        *self = Self { lines: None, text: Bytes::new(), held: (0, 0) };
    }
}

impl<L> Unread<L> {
    fn chunk(&mut self) -> Bytes {
        let end = self.text.iter().skip(CHUNK_BYTES).position(|it| *it == b'\n');
        let chunk = self.text.split_to(end.map_or(self.text.len(), |it| CHUNK_BYTES + it + 1));
        if self.text.is_empty() {
            (self.text, self.held.1) = (Bytes::new(), 0);
        }
        Bytes::copy_from_slice(&chunk)
    }
}

pub(crate) fn metered<L: Lines>(
    budget: Arc<StreamBudget>,
    lines: L,
) -> impl Stream<Item = Result<Bytes, AskError>> {
    let account = budget.open(Unread { lines: Some(lines), text: Bytes::new(), held: (0, 0) });
    stream::try_unfold((budget, account), async |(budget, account)| {
        let mut has_more = true;
        if account.peek(|it| it.text.is_empty()) {
            let task = spawn(read(budget.clone(), account.clone()).boxed());
            let _aborts = AbortOnDrop::new(&task);
            has_more = task.await.map_err(|_| AskError::ShuttingDown)??;
        }
        Ok(has_more.then(|| (account.take(Unread::chunk), (budget, account))))
    })
}

/// Reads more lines, and returns `false` at the end.
async fn read<L: Lines>(
    budget: Arc<StreamBudget>,
    account: Arc<Account<Unread<L>>>,
) -> Result<bool, AskError> {
    let reason = "the export's reader has stalled, and other exports needed its memory";
    let lines = account.take(|it| (it.lines.take(), it.held = (0, 0)).0);
    let mut lines = lines.ok_or_else(|| AskError::unavailable(ShardId(0), reason))?;
    let holds_none = lines.held_bytes() == 0;
    let read = async move {
        let Some(text) = lines.next().await? else { return Ok(false) };
        let held = (lines.held_bytes(), text.len());
        account.take(|it| *it = Unread { lines: Some(lines), text, held });
        Ok(true)
    };
    budget.with_room(holds_none, read).await
}
