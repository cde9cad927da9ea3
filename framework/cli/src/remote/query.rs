//! Querying and following the events of many entities.

use std::time::Duration;

use clap::Args;
use duractor::tenant::Tenant;
use duractor_admin::api::{QueriedEvent, QueryPage};
use tokio::time::sleep;

use super::{
    Remote,
    entities::payload,
    paging::{Extent, Page, Paging},
};
use crate::{
    client::{Client, Route},
    connection::Connection,
    describe::entity_name,
    failure::{Exit, Result},
    output::{Output, row},
    parse::parse_time,
    text::{exact_time, list},
};

/// How long each request waits for new events.
const WAIT_MS: u64 = 2_000;
/// The pause between requests at the present, which keeps them within the API's rate limit.
const PAUSE: Duration = Duration::from_millis(200);
/// How often a request is repeated, a second apart, while a shard is unavailable.
const RETRIES: usize = 10;

#[derive(Args)]
pub(crate) struct Query {
    #[command(flatten)]
    selection: Selection,
    /// Only events with this tag; can be repeated
    #[arg(long)]
    tag: Vec<String>,
    /// Only entities whose key starts with this text
    #[arg(long, value_name = "TEXT")]
    key_prefix: Option<String>,
    /// Only entities of this tenant [default: all tenants]
    #[arg(long)]
    tenant: Option<Tenant>,
    /// Omit the payloads, which needs no payloads permission
    #[arg(long)]
    timeline: bool,
    #[command(flatten)]
    paging: Paging,
    /// Print all events and wait for new ones; `--after now` skips the old ones
    #[arg(long, short)]
    follow: bool,
    /// Stop following after this many events
    #[arg(long, requires = "follow", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

// The flags with which a query and an export select events.
#[derive(Args)]
pub(super) struct Selection {
    /// Only entities of this kind; can be repeated
    #[arg(long)]
    kind: Vec<String>,
    /// Only entities with this key; with --cert, this is the private key instead
    // This hides the global flag of the same name, and must have its type.
    #[arg(long)]
    key: Option<String>,
    /// Like --key, and also works with --cert
    #[arg(long, value_name = "KEY")]
    pub(super) entity_key: Option<String>,
    /// Only events at or after this time, such as 24h, 2025-03-01 or 2025-03-01T12:00:00Z
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<u64>,
    /// Only events before this time
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    until: Option<u64>,
}

impl Selection {
    /// Adds the flags to a route. Afterwards, `entity_key` has the key from either flag.
    pub(super) fn add_to(&mut self, route: Route, connection: &mut Connection) -> Result<Route> {
        if self.since.zip(self.until).is_some_and(|(since, until)| since >= until) {
            return Err(Exit::Usage.because("--since must be earlier than --until"));
        }
        let key = connection.take_entity_key().and(self.key.take());
        self.entity_key = self.entity_key.take().or(key);
        let route = self.kind.iter().fold(route, |it, kind| it.query("kind", Some(kind)));
        let route = route.query("key", self.entity_key.as_ref());
        Ok(route.query("since_ms", self.since).query("until_ms", self.until))
    }
}

const GAP: &str = "warning: events were deleted, so the results may be incomplete";

impl Page for QueryPage {
    fn extent(&self) -> Extent<'_> {
        let next = self.more.then(|| self.cursor.clone());
        Extent { rows: self.events.len(), next, skipped: &[] }
    }
}

impl Query {
    pub(crate) async fn run(mut self, mut connection: Connection, out: &Output) -> Result {
        let route = Route::api(if self.timeline { "query/timeline" } else { "query/events" });
        let route = self.selection.add_to(route, &mut connection)?;
        let remote = Remote { client: Client::new(&connection)?, out };
        let route = self.tag.iter().fold(route, |it, tag| it.query("tag", Some(tag)));
        let route = route.query("key_prefix", self.key_prefix.as_ref());
        let route = route.query("tenant", self.tenant.as_ref());
        if self.follow {
            return self.follow(&remote, route).await;
        }
        let last = if self.timeline { "BYTES" } else { "PAYLOAD" };
        let show = |out: &Output, pages: &[QueryPage]| {
            let rows = pages.iter().flat_map(|page| &page.events).map(cells);
            out.table(["TIME", "ENTITY", "SEQ", "EVENT", "TAGS", last], rows, "No events.");
            if pages.iter().any(|page| page.gap) {
                out.note(GAP);
            }
            if let Some(page) = pages.last().filter(|page| !page.more) {
                out.note(format!("Later events: --after {}", page.cursor));
            }
        };
        remote.show_pages(route, self.paging, show).await
    }

    async fn follow(self, Remote { client, out }: &Remote<'_>, route: Route) -> Result {
        let mut cursor = self.paging.after;
        let size = self.paging.size.limit;
        let mut left = self.count;
        let mut wait_ms = None;
        let mut failures = 0;
        while left != Some(0) && !out.is_closed() {
            // The last page must end with the last event, so that its cursor does.
            let limit = left.map(|left| size.unwrap_or(100).min(left as usize)).or(size);
            let page = route.clone().query("limit", limit).query("wait_ms", wait_ms);
            let reply = match client.get::<QueryPage>(page.query("after", cursor.as_ref())).await {
                Ok(reply) => reply,
                Err(failure) if failure.code == "unavailable" && failures < RETRIES => {
                    failures += 1;
                    sleep(Duration::from_secs(1)).await;
                    continue;
                }
                Err(mut failure) => {
                    if let Some(cursor) = cursor.filter(|_| failure.exit == Exit::Unreachable) {
                        failure.message += &format!("; resume with --after {cursor}");
                    }
                    return Err(failure);
                }
            };
            let page = match reply.value.events.is_empty() {
                true => reply.value,
                false => reply.print(out, |out, page: &QueryPage| {
                    let has_text = |cell: &String| !cell.is_empty();
                    for row in page.events.iter().map(cells) {
                        out.line(row.into_iter().filter(has_text).collect::<Vec<_>>().join("  "));
                    }
                }),
            };
            if page.gap {
                out.note(GAP);
            }
            left = left.map(|left| left.saturating_sub(page.events.len() as u64));
            (cursor, failures) = (Some(page.cursor), 0);
            if !page.more && left != Some(0) {
                if wait_ms.replace(WAIT_MS).is_none() {
                    out.note("Waiting for events.");
                }
                sleep(PAUSE).await;
            }
        }
        if let Some(cursor) = cursor.filter(|_| !out.json && !out.is_closed()) {
            out.note(format!("Later events: --after {cursor}"));
        }
        Ok(())
    }
}

fn cells(QueriedEvent { entity, event, tags, .. }: &QueriedEvent) -> [String; 6] {
    let name = format!("{} v{}", event.name, event.version);
    row![exact_time(event.at_ms), entity_name(entity), event.seq, name, list(tags), payload(event)]
}
