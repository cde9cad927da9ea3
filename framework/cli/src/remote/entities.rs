//! Entities: inspecting their kinds, keys, states and events, and deleting them.

use std::io::{IsTerminal, stdin};

use clap::{Args, Subcommand, builder::NonEmptyStringValueParser};
use duractor::tenant::Tenant;
use duractor_admin::api::{
    Commands, EntityEvent, EntityEvents, EntityState, EntitySummary, KeyPage, KindSchemas, Kinds,
    StatePage,
};

use super::{
    Confirmed, Remote,
    erasure::{Erase, UntilGone},
    note_unreachable,
    paging::{Extent, Page, PageSize, Paging},
};
use crate::{
    client::Route,
    describe::{entity_name, full_name},
    failure::Result,
    output::{Output, row},
    parse::parse_time,
    text::{escape_json, list, name, optional, time, yes_no},
};

#[derive(Subcommand)]
pub(crate) enum EntitiesCommand {
    /// List the kinds (the default)
    Kinds,
    /// Show the stored shapes of a kind's events, state, commands and replies
    Schemas(Kind),
    /// List the keys of a kind, one per line
    Keys {
        #[command(flatten)]
        kind: Kind,
        #[command(flatten)]
        scope: InTenant,
        #[command(flatten)]
        paging: Paging,
    },
    /// List a kind's states, in all tenants unless you name one; needs the payloads permission
    States {
        #[command(flatten)]
        kind: Kind,
        #[command(flatten)]
        scope: InTenant,
        #[command(flatten)]
        paging: Paging,
    },
    /// List the commands that can be sent to a kind, with the JSON Schemas of their fields
    Commands(Kind),
    /// Show where an entity runs, and its pending deliveries, reminders and calls
    Show(Entity),
    /// Print an entity's state as JSON; needs the payloads permission
    State {
        #[command(flatten)]
        entity: Entity,
        /// Print the state just after the event with this sequence number
        #[arg(long)]
        seq: Option<u64>,
        /// Print the state at this time, such as 24h or 2025-03-01T12:00:00Z
        #[arg(long, conflicts_with = "seq", value_parser = parse_time)]
        time: Option<u64>,
    },
    /// List an entity's events; needs the payloads permission
    Events(Range),
    /// List an entity's events without their payloads
    Timeline(Range),
    /// Delete an entity: reset its state, stop its reminders and remove it from the keys
    Delete {
        #[command(flatten)]
        entity: Entity,
        #[command(flatten)]
        flags: Confirmed,
    },
    /// Erase an entity's data from every node; this cannot be undone
    ///
    /// Commands to the entity fail from now on, and its key can never be used again. Asks for
    /// confirmation only on a terminal. Needs the admin role.
    Erase {
        #[command(flatten)]
        entity: Entity,
        #[command(flatten)]
        erase: Erase,
    },
    /// Show whether an entity's erasure is complete, and which nodes it waits for
    Erasure {
        #[command(flatten)]
        entity: Entity,
        #[command(flatten)]
        wait: UntilGone,
    },
}

#[derive(Args)]
pub(crate) struct Kind {
    /// The entity kind
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    kind: String,
}

#[derive(Args)]
pub(crate) struct InTenant {
    /// The tenant [default: the token's tenant, or the default tenant]
    #[arg(long, value_name = "NAME")]
    tenant: Option<Tenant>,
}

#[derive(Args)]
pub(crate) struct Entity {
    #[command(flatten)]
    kind: Kind,
    /// The entity's key; put `--` before one that starts with `-`
    #[arg(value_name = "KEY", value_parser = NonEmptyStringValueParser::new())]
    entity_key: String,
    #[command(flatten)]
    scope: InTenant,
}

#[derive(Args)]
pub(crate) struct Range {
    #[command(flatten)]
    entity: Entity,
    /// Start at this sequence number, instead of at the oldest event
    #[arg(long, value_name = "SEQ")]
    from: Option<u64>,
    /// Show the page that ends just before this sequence number
    #[arg(long, value_name = "SEQ", conflicts_with_all = ["from", "all"])]
    before: Option<u64>,
    /// Show the page that ends with the newest event
    #[arg(long, conflicts_with_all = ["from", "before", "all"])]
    newest: bool,
    /// Also list the events that Duractor writes for itself, such as those of deliveries
    #[arg(long)]
    internal: bool,
    #[command(flatten)]
    size: PageSize,
}

impl Entity {
    /// Returns the entity's route, or one below it.
    pub(super) fn route(&self, below: &[&str]) -> Route {
        // Proxies resolve `.` and `..` in a path, even if they are encoded.
        let dots = Some(&self.entity_key).filter(|key| matches!(key.as_str(), "." | ".."));
        let key = if dots.is_some() { "-" } else { &self.entity_key };
        let entity = Route::api("entities").segment(&self.kind.kind).segment(key);
        let route = below.iter().fold(entity, |route, segment| route.segment(segment));
        route.query("key", dots).query("tenant", self.scope.tenant.as_ref())
    }
}

impl Page for KeyPage {
    fn extent(&self) -> Extent<'_> {
        Extent { rows: self.keys.len(), next: self.next.clone(), skipped: &[] }
    }
}

impl Page for StatePage {
    fn extent(&self) -> Extent<'_> {
        Extent { rows: self.states.len(), next: self.next.clone(), skipped: &[] }
    }
}

impl Page for EntityEvents {
    const CURSOR: &str = "from";

    fn extent(&self) -> Extent<'_> {
        Extent { rows: self.events.len(), next: self.next.map(|seq| seq.to_string()), skipped: &[] }
    }
}

impl Remote<'_> {
    pub(crate) async fn entities(&self, command: Option<EntitiesCommand>) -> Result {
        match command.unwrap_or(EntitiesCommand::Kinds) {
            EntitiesCommand::Kinds => self.show(Route::api("entities"), show_kinds).await,
            EntitiesCommand::Schemas(Kind { kind }) => {
                self.show(Route::api("schemas").segment(&kind), show_schemas).await
            }
            EntitiesCommand::Keys { kind: Kind { kind }, scope, paging } => {
                let route = Route::api("entities").segment(&kind).query("tenant", scope.tenant);
                self.show_pages(route, paging, show_keys).await
            }
            EntitiesCommand::States { kind: Kind { kind }, scope, paging } => {
                let route = Route::api("states").segment(&kind).query("tenant", scope.tenant);
                self.show_pages(route, paging, show_states).await
            }
            EntitiesCommand::Commands(Kind { kind }) => {
                self.show(Route::api("commands").segment(&kind), |out, it: &Commands| {
                    let rows = it.commands.iter().chain(&it.definitions);
                    out.table(["NAME", "SCHEMA"], rows.map(|it| row![it.0, it.1]), "No commands.");
                })
                .await
            }
            EntitiesCommand::Show(entity) => self.show(entity.route(&[]), show_summary).await,
            EntitiesCommand::State { entity, seq, time } => {
                let route = entity.route(&["state"]).query("seq", seq).query("at_ms", time);
                self.show(route, |out, it: &EntityState| {
                    show_state(out, it);
                    if seq.or(time).is_some() {
                        out.note(format!("This is the state after event {}.", it.revision));
                    }
                })
                .await
            }
            EntitiesCommand::Events(range) => self.entity_events(range, true).await,
            EntitiesCommand::Timeline(range) => self.entity_events(range, false).await,
            EntitiesCommand::Delete { entity, flags } => {
                let tenant = entity.scope.tenant.as_ref();
                let name = full_name(tenant, &entity.kind.kind, &entity.entity_key);
                let warning = format!("Deleting {name} cannot be undone.");
                // Scripts are not asked.
                self.out.confirm(flags.yes || !stdin().is_terminal(), &warning, "yes")?;
                self.change(entity.route(&["delete"]), flags.why.body()).await
            }
            EntitiesCommand::Erase { entity, erase } => {
                self.erase(|below| entity.route(below), erase).await
            }
            EntitiesCommand::Erasure { entity, wait } => {
                self.erasure(entity.route(&["erasure"]), wait).await
            }
        }
    }

    async fn entity_events(&self, range: Range, payloads: bool) -> Result {
        let below = if payloads { "events" } else { "timeline" };
        let previous = |page: &EntityEvents| page.previous;
        self.show_range(range, below, previous, |out, it| show_events(out, it, payloads)).await
    }

    /// Prints a route below an entity that pages by sequence number, forwards or backwards.
    pub(super) async fn show_range<T: Page>(
        &self,
        Range { entity, from, before, newest, internal, size }: Range,
        below: &str,
        previous: fn(&T) -> Option<u64>,
        show: impl Fn(&Output, &[T]),
    ) -> Result {
        let route = entity.route(&[below]).query("internal", internal.then_some(true));
        if before.is_none() && !newest {
            let paging = Paging { after: from.map(|seq| seq.to_string()), size };
            return self.show_pages(route, paging, show).await;
        }
        let route = route.query("before", before).query("newest", newest.then_some(true));
        self.show(route.query("limit", size.limit), |out, page: &T| {
            show(out, std::slice::from_ref(page));
            previous(page).iter().for_each(|seq| out.note(format!("Older events: --before {seq}")));
        })
        .await
    }
}

/// Formats the tenant of an entity in a response.
pub(super) fn tenant_name(tenant: Option<&Tenant>) -> &str {
    tenant.map_or("default", Tenant::as_str)
}

fn show_kinds(out: &Output, kinds: &Kinds) {
    let rows = kinds.kinds.iter();
    let rows = rows.map(|it| row![it.kind, it.active, it.quarantined, list(&it.registered_on)]);
    out.table(["KIND", "IN MEMORY", "QUARANTINED", "REGISTERED ON"], rows, "No kinds.");
    note_unreachable(out, &kinds.unreachable);
}

fn show_schemas(out: &Output, schemas: &KindSchemas) {
    let rows = schemas.shapes.iter();
    let rows =
        rows.map(|it| row![name(it.subject), optional(it.name.as_ref()), it.version, it.text]);
    out.table(["SUBJECT", "NAME", "VERSION", "SHAPE"], rows, "No shapes are stored.");
}

fn show_keys(out: &Output, pages: &[KeyPage]) {
    pages.iter().flat_map(|page| &page.keys).for_each(|key| out.line(key));
    if pages.iter().all(|page| page.keys.is_empty()) {
        out.note("No entities.");
    }
}

fn show_states(out: &Output, pages: &[StatePage]) {
    let rows = pages.iter().flat_map(|page| &page.states).map(|it| {
        let state = it.error.as_ref().map_or(it.state.to_string(), |error| format!("({error})"));
        row![tenant_name(it.tenant.as_ref()), it.key, it.revision, state]
    });
    out.table(["TENANT", "KEY", "REVISION", "STATE"], rows, "No entities.");
}

fn show_summary(out: &Output, it: &EntitySummary) {
    let quarantine = it.quarantine.as_ref();
    let quarantine = quarantine.map(|it| format!("since {}: {}", time(it.since_ms), it.reason));
    out.fields([
        ("Entity", format!("{}/{}", it.kind, it.key)),
        ("Tenant", tenant_name(it.tenant.as_ref()).to_owned()),
        ("Shard", format!("{}, on node {}", it.shard, it.owner)),
        ("Deleted", yes_no(it.deleted).to_owned()),
        ("In memory", yes_no(it.active).to_owned()),
        ("Newest event", it.revision.to_string()),
        ("Deleted up to", optional(Some(it.deleted_to).filter(|seq| *seq > 0))),
        ("Quarantined", quarantine.unwrap_or_else(|| "no".to_owned())),
        ("Open transaction", optional(it.transaction.as_ref())),
        ("Deliveries", format!("{} pending, {} abandoned", it.pending_total, it.abandoned.len())),
        ("Reminders", it.reminders.len().to_string()),
    ]);
    if !it.deliveries.is_empty() || !it.abandoned.is_empty() {
        let pending = it.deliveries.iter();
        let pending = pending.map(|it| {
            let state =
                it.last_error.as_ref().map_or("pending".into(), |it| format!("pending: {it}"));
            row![it.number, entity_name(&it.to), it.command, time(it.since_ms), state]
        });
        let abandoned = it.abandoned.iter().map(|it| {
            let state = format!("abandoned: {}", it.reason);
            row![it.number, entity_name(&it.to), it.command, time(it.since_ms), state]
        });
        out.line("");
        out.table(["DELIVERY", "TO", "COMMAND", "CREATED", "STATE"], pending.chain(abandoned), "");
    }
    if !it.reminders.is_empty() {
        let rows = it.reminders.iter().map(|it| row![it.name, time(it.due_ms), it.command]);
        out.line("");
        out.table(["REMINDER", "DUE", "COMMAND"], rows, "");
    }
    if !it.calls.is_empty() {
        let rows = it.calls.iter().map(|it| {
            row![
                it.number,
                it.activity,
                time(it.since_ms),
                it.failures,
                optional(it.last_error.as_ref())
            ]
        });
        out.line("");
        out.table(["CALL", "ACTIVITY", "CREATED", "FAILURES", "LAST ERROR"], rows, "");
    }
    it.error.iter().for_each(|error| out.note(format!("warning: {error}")));
}

fn show_state(out: &Output, state: &EntityState) {
    // Escape each line as JSON, so that the output stays valid, but keep its indentation.
    for line in format!("{:#}", state.state).lines() {
        let indent = line.len() - line.trim_start().len();
        out.line(format!("{:indent$}{}", "", escape_json(line)));
    }
    state.error.iter().for_each(|error| out.note(format!("warning: {error}")));
}

/// Formats an event's payload, or else its size.
pub(super) fn payload(event: &EntityEvent) -> String {
    match (&event.payload, &event.error) {
        (_, Some(error)) => format!("({} bytes: {error})", event.payload_bytes),
        (Some(payload), None) => payload.to_string(),
        (None, None) => event.payload_bytes.to_string(),
    }
}

fn show_events(out: &Output, pages: &[EntityEvents], payloads: bool) {
    let rows = pages.iter().flat_map(|page| &page.events).map(|it| {
        let metadata = it.metadata.iter().flatten().map(|(key, value)| format!("{key}={value}"));
        let request = it.request_id.iter().map(|id| format!("request={id}"));
        let event = format!("{} v{}", it.name, it.version);
        let context = request.chain(metadata);
        row![it.seq, time(it.at_ms), event, list(context), payload(it)]
    });
    let last = if payloads { "PAYLOAD" } else { "BYTES" };
    out.table(["SEQ", "TIME", "EVENT", "CONTEXT", last], rows, "No events.");
    if let Some(page) = pages.first().filter(|page| page.deleted_to > 0) {
        out.note(format!("The events up to {} are deleted.", page.deleted_to));
    }
}
