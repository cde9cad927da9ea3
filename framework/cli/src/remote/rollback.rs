//! The check of a rollback.

use std::path::Path;

use axum::body::Bytes;
use duractor_admin::api::RollbackPage;

use super::{Remote, paging::note_skipped};
use crate::{
    client::{JSON_LINES, Route},
    describe::entity_name,
    failure::{Exit, Result},
};

/// The number of obstacles at which the check ends.
const ENOUGH: usize = 20;

impl Remote<'_> {
    pub(crate) async fn check_rollback(&self, file: &Path) -> Result {
        let schemas = std::fs::read(file).map(Bytes::from);
        let schemas = schemas.map_err(|error| {
            Exit::Failed.because(format!("cannot read {}: {error}", file.display()))
        })?;
        let mut all = RollbackPage::default();
        loop {
            let route = Route::api("rollback-check").query("after", all.next.as_ref());
            let page: RollbackPage =
                self.client.post_as(&route, JSON_LINES, schemas.clone()).await?.value;
            all.obstacles.extend(page.obstacles);
            all.unreachable.extend(page.unreachable);
            all.next = page.next;
            if all.next.is_none() || all.obstacles.len() >= ENOUGH {
                break;
            }
        }
        let is_possible = all.obstacles.is_empty() && all.unreachable.is_empty();
        self.out.result(&all, |all| {
            for it in &all.obstacles {
                self.out.line(format!("{}: {}", entity_name(&it.entity), it.reason));
            }
            note_skipped(self.out, &all.unreachable);
            if is_possible {
                self.out.line("That release can read all data that is stored so far.");
            }
        });
        match (is_possible, all.obstacles.len(), all.next) {
            (true, ..) => Ok(()),
            (_, 0, _) => Err(Exit::OutcomeUnknown.because("some entities could not be checked")),
            (_, count, next) => {
                let count =
                    if next.is_some() { format!("at least {count}") } else { count.to_string() };
                Err(Exit::Problems.because(format!("entities that prevent the rollback: {count}")))
            }
        }
    }
}
