//! A mock external service that accepts each notice once and rejects notices from superseded
//! mailers.

use std::sync::Arc;

use axum::{
    Json,
    extract::State,
    http::{HeaderMap, HeaderName, StatusCode},
    routing::post,
};
use orders::outbox::{LINEAGE, NUMBER, Notice, TOKEN};
use parking_lot::Mutex;

use super::{audit::Taken, mock::Mock};

/// The receiver's state. A real receiver that must survive restarts would persist it atomically
/// with its own work.
#[derive(Default)]
pub struct Inbox {
    /// The accepted notices, without duplicates.
    pub taken: Vec<Taken>,
    /// Number of duplicates.
    pub repeats: u64,
    /// Number of notices rejected for a stale token.
    pub stale: u64,
    highest: u64,
    /// The lineage of the last notice, and the highest number in it.
    last: (u64, u64),
    /// How many of the accepted notices are from earlier lineages.
    before_restore: usize,
}

impl Inbox {
    /// Accepts a notice unless it is a duplicate. Returns `false` if its mailer was superseded.
    pub fn take(&mut self, lineage: u64, notice: Taken) -> bool {
        if notice.token < self.highest {
            self.stale += 1;
            return false;
        }
        self.highest = notice.token;
        // Notices arrive in numerical order, so one whose number is not higher is a duplicate.
        if (lineage, notice.number) <= self.last {
            self.repeats += 1;
            return true;
        }
        if lineage != self.last.0 {
            self.before_restore = self.taken.len();
        }
        self.last = (lineage, notice.number);
        // A restored cluster repeats work under other numbers, so only the contents identify it.
        let is_same = |old: &Taken| old.order == notice.order && old.text == notice.text;
        match self.taken[..self.before_restore].iter().any(is_same) {
            true => self.repeats += 1,
            false => self.taken.push(notice),
        }
        true
    }
}

pub(super) async fn start() -> crate::Result<Mock<Inbox>> {
    Mock::serve(Inbox::default(), post(handle_notice)).await
}

async fn handle_notice(
    State(inbox): State<Arc<Mutex<Inbox>>>,
    headers: HeaderMap,
    Json(Notice { order, text }): Json<Notice>,
) -> StatusCode {
    let number_of = |name: HeaderName| headers.get(name)?.to_str().ok()?.parse().ok();
    let (Some(number), Some(token)) = (number_of(NUMBER), number_of(TOKEN)) else {
        return StatusCode::BAD_REQUEST;
    };
    let mut inbox = inbox.lock();
    match inbox.take(number_of(LINEAGE).unwrap_or(0), Taken { number, token, order, text }) {
        true => StatusCode::NO_CONTENT,
        false => StatusCode::CONFLICT,
    }
}
