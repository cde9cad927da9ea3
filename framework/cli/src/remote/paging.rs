//! Lists that the API returns in pages.

use clap::Args;
use duractor_admin::api::ShardProblem;
use serde::de::DeserializeOwned;

use super::Remote;
use crate::{client::Route, failure::Result, output::Output};

/// People get at least this many rows, even if a scan returns them in many small pages.
const SCREENFUL: usize = 100;
/// The size of a page if all are read.
const LARGE_PAGE: usize = 1_000;
/// A table is printed once it has this many rows, so that memory use is bounded.
const MAX_TABLE_ROWS: usize = 10_000;

#[derive(Args, Default)]
pub(crate) struct Paging {
    /// Continue after the page that returned this cursor
    #[arg(long, value_name = "CURSOR", allow_hyphen_values = true)]
    pub(super) after: Option<String>,
    #[command(flatten)]
    pub(super) size: PageSize,
}

#[derive(Args, Default)]
pub(crate) struct PageSize {
    /// The size of a page [default: 100, or 1000 with --all]
    #[arg(long)]
    pub(super) limit: Option<usize>,
    /// Read all pages; with --json, each is one line
    #[arg(long)]
    all: bool,
}

pub(super) trait Page: DeserializeOwned {
    /// The parameter, and the flag, that selects a page.
    const CURSOR: &str = "after";

    fn extent(&self) -> Extent<'_>;
}

/// What a page covers.
pub(super) struct Extent<'a> {
    pub(super) rows: usize,
    /// The cursor of the next page, if there is one.
    pub(super) next: Option<String>,
    pub(super) skipped: &'a [ShardProblem],
}

impl Remote<'_> {
    /// Prints the first page that is not empty, or all pages.
    pub(super) async fn show_pages<T: Page>(
        &self,
        route: Route,
        Paging { after: mut cursor, size: PageSize { limit, all } }: Paging,
        show: impl Fn(&Output, &[T]),
    ) -> Result {
        let out = self.out;
        // Each page counts against the API's rate limit.
        let mut size = limit.or(all.then_some(LARGE_PAGE));
        let enough = if out.json || limit.is_some() { 1 } else { SCREENFUL };
        let mut pages = Vec::new();
        let mut rows = 0;
        let mut has_printed = false;
        loop {
            let page = route.clone().query("limit", size).query(T::CURSOR, cursor.as_ref());
            let reply = match self.client.get::<T>(page).await {
                // The node's `admin.max_page` may be lower.
                Err(failure) if failure.code == "invalid-request" && size != limit => {
                    size = limit;
                    continue;
                }
                reply => reply?,
            };
            let page = reply.value.extent();
            let previous = cursor;
            cursor = page.next.filter(|next| Some(next) != previous.as_ref());
            rows += page.rows;
            let is_last = cursor.is_none() || (!all && rows >= enough) || out.is_closed();
            note_skipped(out, page.skipped);
            if !out.json {
                pages.push(reply.value);
            } else if page.rows > 0 || is_last {
                out.json_text(&reply.json);
            }
            if !out.json && (rows >= MAX_TABLE_ROWS || is_last && (rows > 0 || !has_printed)) {
                show(out, &std::mem::take(&mut pages));
                (rows, has_printed) = (0, true);
            }
            if is_last {
                break;
            }
        }
        if let Some(cursor) = cursor.filter(|_| !out.json && !out.is_closed()) {
            let quoted = cursor.replace('\'', r"'\''");
            out.note(format!("There is more: use --all, or --{} '{quoted}'", T::CURSOR));
        }
        Ok(())
    }
}

pub(super) fn note_skipped(out: &Output, skipped: &[ShardProblem]) {
    for ShardProblem { shard, message, .. } in skipped {
        out.note(format!("warning: the list is incomplete for shard {shard}: {message}"));
    }
}
