//! Paging by position, for lists that have no cursor.

use crate::routes::prelude::*;

/// The skipped items are read too, so their number is limited.
const MAX_SKIP: usize = 10_000;

/// The part of a list that the parameters `skip` and `limit` select.
#[derive(Clone, Copy)]
pub(super) struct Window {
    skip: usize,
    limit: usize,
}

impl Window {
    pub(super) fn new(
        context: &Shared,
        skip: Option<usize>,
        limit: Option<usize>,
    ) -> Result<Self, ApiError> {
        match skip.unwrap_or(0) {
            skip @ ..=MAX_SKIP => Ok(Self { skip, limit: context.page_size(limit)? }),
            skip => {
                Err(ErrorCode::InvalidRequest
                    .because(format!("skip={skip}: expected 0 to {MAX_SKIP}")))
            }
        }
    }

    /// Returns how many items to read from the start of the list.
    pub(super) fn needed(self) -> usize {
        self.skip + self.limit + 1
    }

    /// Returns the selected items, and whether more follow.
    pub(super) fn select<T>(self, items: Vec<T>) -> (impl Iterator<Item = T>, bool) {
        let more = items.len() >= self.needed();
        (items.into_iter().skip(self.skip).take(self.limit), more)
    }
}
