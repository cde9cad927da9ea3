//! Searching the journal for a command's request id, before the command is handled.
//!
//! Called from [`running`](super::running). The log usually answers at once. Otherwise the actor does
//! nothing else until it has the result, so that no request can be written in between.

use duractor_journal::{EventRecord, JournalError};
use futures_util::{FutureExt, future::BoxFuture};
use tokio::time::timeout;

use super::Incarnation;
use crate::entity::{erased_effect::BoxEnvelope, error::AskError};

/// The number of queued commands whose ids a search includes.
const LOOK_AHEAD: usize = 127;

type Found = Result<Vec<EventRecord>, JournalError>;

/// A search that has to wait, and its command.
pub(super) struct Search {
    pub(super) command: BoxEnvelope,
    fingerprints: Vec<u64>,
    found: BoxFuture<'static, Found>,
}

impl Incarnation {
    /// Returns a command if the state machine knows enough about its request id. Otherwise the
    /// command waits for the search, or has been rejected.
    pub(super) fn search_for(&mut self, command: BoxEnvelope) -> Option<BoxEnvelope> {
        let (kind, next) = (&self.mailbox.kind, || self.mailbox.next_request_ids(LOOK_AHEAD));
        let known = self.core.as_ref().zip(command.options().request_id.as_ref());
        let Some(search) = known.and_then(|(core, id)| core.search(&kind.rules, id, next)) else {
            return Some(command);
        };
        let fingerprints = search.fingerprints.clone();
        let mut found = kind.shared.journal.find_requests(search);
        match (&mut found).now_or_never() {
            Some(found) => self.searched(command, &fingerprints, found),
            None => {
                self.search = Some(Box::new(Search { command, fingerprints, found }));
                None
            }
        }
    }

    /// Waits for the search, after which its command is the next one.
    pub(super) async fn await_search(&mut self) {
        let Some(search) = &mut self.search else { return };
        let found = timeout(self.mailbox.kind.settings().ask_timeout, &mut search.found).await;
        let found = found.unwrap_or_else(|_| {
            let reason = "the search for the request id timed out".to_owned();
            Err(JournalError::Unavailable { shard: self.mailbox.shard(), reason })
        });
        let Some(search) = self.search.take() else { return };
        self.searched = self.searched(search.command, &search.fingerprints, found);
        self.release();
    }

    fn searched(
        &mut self,
        command: BoxEnvelope,
        fingerprints: &[u64],
        found: Found,
    ) -> Option<BoxEnvelope> {
        let Some(core) = &mut self.core else { return Some(command) };
        match found {
            Ok(found) => {
                core.searched(fingerprints, found);
                Some(command)
            }
            Err(error) => {
                command.options().note_refusal();
                core.reject_when_confirmed(command, AskError::journal(error));
                None
            }
        }
    }
}
