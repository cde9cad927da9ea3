//! Work that needs an operator: quarantined entities, and failing deliveries, reminders and calls.

use clap::Subcommand;
use duractor_admin::api::{
    AbandonedPage, CallPage, CallRequest, DiscardRequest, FailDeliveryRequest, FailReminderRequest,
    FailingList, QuarantinePage, Retries, RetryRequest,
};

use super::{
    Confirmed, Remote, Why,
    entities::{Entity, tenant_name},
    paging::{Extent, Page, Paging, note_skipped},
};
use crate::{
    client::Route,
    describe::entity_name,
    failure::Result,
    output::{Output, row},
    text::{list, time},
};

#[derive(Subcommand)]
pub(crate) enum QuarantineCommand {
    /// List the quarantined entities with their reasons (the default)
    List(Paging),
    /// Let an entity try to recover again
    Clear {
        #[command(flatten)]
        entity: Entity,
        #[command(flatten)]
        why: Why,
    },
}

#[derive(Subcommand)]
pub(crate) enum DeliveriesCommand {
    /// List the abandoned deliveries (the default)
    List(Paging),
    /// List the deliveries, outcomes and reminders that keep being rejected
    Failing {
        /// The most that are listed [default: 100]
        #[arg(long)]
        limit: Option<usize>,
    },
    /// Attempt a failing delivery once more, and abandon it if it is rejected
    Fail {
        #[command(flatten)]
        sender: Entity,
        /// The delivery's number
        number: u64,
        #[command(flatten)]
        flags: Confirmed,
    },
    /// Attempt a failing reminder once more, and abandon that occurrence if it is rejected
    FailReminder {
        #[command(flatten)]
        entity: Entity,
        /// The reminder's name
        name: String,
        #[command(flatten)]
        flags: Confirmed,
    },
    /// Send an entity's abandoned deliveries again
    Retry {
        #[command(flatten)]
        sender: Entity,
        /// Only the delivery with this number
        #[arg(long)]
        number: Option<u64>,
        /// Also retry those that are listed as needing it, which may then take effect twice
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        flags: Confirmed,
    },
    /// Discard an entity's abandoned deliveries
    Discard {
        #[command(flatten)]
        sender: Entity,
        /// Only the delivery with this number
        #[arg(long)]
        number: Option<u64>,
        #[command(flatten)]
        flags: Confirmed,
    },
}

#[derive(Subcommand)]
pub(crate) enum CallsCommand {
    /// List the pending calls with their last errors (the default)
    List(Paging),
    /// Make a call's next attempt now
    Retry {
        #[command(flatten)]
        entity: Entity,
        /// The call's number
        number: u64,
        #[command(flatten)]
        why: Why,
    },
    /// End a call, and give its entity a failure
    Fail {
        #[command(flatten)]
        entity: Entity,
        /// The call's number
        number: u64,
        #[command(flatten)]
        flags: Confirmed,
    },
}

impl Page for CallPage {
    fn extent(&self) -> Extent<'_> {
        Extent { rows: self.calls.len(), next: self.next.clone(), skipped: &self.unreachable }
    }
}

impl Page for QuarantinePage {
    fn extent(&self) -> Extent<'_> {
        Extent { rows: self.entities.len(), next: self.next.clone(), skipped: &self.unreachable }
    }
}

impl Page for AbandonedPage {
    fn extent(&self) -> Extent<'_> {
        Extent { rows: self.deliveries.len(), next: self.next.clone(), skipped: &self.unreachable }
    }
}

impl Remote<'_> {
    pub(crate) async fn quarantine(&self, command: Option<QuarantineCommand>) -> Result {
        match command.unwrap_or(QuarantineCommand::List(Paging::default())) {
            QuarantineCommand::List(paging) => {
                self.show_pages(Route::api("quarantine"), paging, show_quarantine).await
            }
            QuarantineCommand::Clear { entity, why } => {
                self.change(entity.route(&["release"]), why.body()).await
            }
        }
    }

    pub(crate) async fn calls(&self, command: Option<CallsCommand>) -> Result {
        let (change, entity, number, why) =
            match command.unwrap_or(CallsCommand::List(Paging::default())) {
                CallsCommand::List(paging) => {
                    return self.show_pages(Route::api("calls"), paging, show_calls).await;
                }
                CallsCommand::Retry { entity, number, why } => ("retry", entity, number, why),
                CallsCommand::Fail { entity, number, flags } => {
                    let warning = "The outside system may have executed the call.";
                    self.out.confirm(flags.yes, warning, "yes")?;
                    ("fail", entity, number, flags.why)
                }
            };
        let request = CallRequest { reason: why.text(), number };
        self.change(entity.route(&["calls", change]), request).await
    }

    pub(crate) async fn deliveries(&self, command: Option<DeliveriesCommand>) -> Result {
        match command.unwrap_or(DeliveriesCommand::List(Paging::default())) {
            DeliveriesCommand::List(paging) => {
                self.show_pages(Route::api("deliveries/abandoned"), paging, show_abandoned).await
            }
            DeliveriesCommand::Failing { limit } => {
                self.show(Route::api("deliveries/failing").query("limit", limit), show_failing)
                    .await
            }
            DeliveriesCommand::Fail { sender, number, flags } => {
                let warning = "The delivery will not take effect, or its outcome will be dropped.";
                self.out.confirm(flags.yes, warning, "yes")?;
                let request = FailDeliveryRequest { reason: flags.why.text(), number };
                self.change(sender.route(&["deliveries", "fail"]), request).await
            }
            DeliveriesCommand::FailReminder { entity, name, flags } => {
                let warning = "This occurrence of the reminder will never take effect.";
                self.out.confirm(flags.yes, warning, "yes")?;
                let request = FailReminderRequest { reason: flags.why.text(), name };
                self.change(entity.route(&["reminders", "fail"]), request).await
            }
            DeliveriesCommand::Discard { sender, number, flags } => {
                self.out.confirm(flags.yes, "A discarded delivery can never be retried.", "yes")?;
                let request = DiscardRequest { reason: flags.why.text(), number };
                self.change(sender.route(&["deliveries", "discard"]), request).await
            }
            DeliveriesCommand::Retry { sender, number, force, flags } => {
                let warning = "A forced retry may take effect twice.";
                self.out.confirm(flags.yes || !force, warning, "yes")?;
                let request = RetryRequest { reason: flags.why.text(), number, force };
                let show = |out: &Output, it: &Retries| {
                    out.line(&it.message);
                    if !it.skipped.is_empty() {
                        out.note(format!("These need --force: {}", list(&it.skipped)));
                    }
                };
                self.change_and_show(sender.route(&["deliveries", "retry"]), request, show).await
            }
        }
    }
}

fn show_quarantine(out: &Output, pages: &[QuarantinePage]) {
    let rows = pages.iter().flat_map(|page| &page.entities);
    let rows = rows.map(|it| {
        let tenant = tenant_name(it.tenant.as_ref());
        row![tenant, it.kind, it.key, it.node, time(it.since_ms), it.reason]
    });
    let header = ["TENANT", "KIND", "KEY", "NODE", "SINCE", "REASON"];
    out.table(header, rows, "No entity is quarantined.");
}

fn show_calls(out: &Output, pages: &[CallPage]) {
    let rows = pages.iter().flat_map(|page| &page.calls).map(|it| {
        let (from, error) = (&it.from, it.last_error.as_deref().unwrap_or_default());
        let tenant = tenant_name(from.tenant.as_ref());
        row![
            tenant,
            from.kind,
            from.key,
            it.number,
            it.activity,
            time(it.since_ms),
            it.failures,
            error
        ]
    });
    let header = ["TENANT", "KIND", "KEY", "NUMBER", "ACTIVITY", "SINCE", "FAILURES", "LAST ERROR"];
    out.table(header, rows, "No pending calls.");
}

fn show_failing(out: &Output, all: &FailingList) {
    let rows = all.failing.iter().map(|it| {
        let work = match it.number {
            Some(number) => format!("delivery {number}"),
            None => format!("reminder {}", it.reminder.as_deref().unwrap_or_default()),
        };
        let (from, to, since) = (&it.from, entity_name(&it.to), time(it.since_ms));
        let tenant = tenant_name(from.tenant.as_ref());
        row![tenant, from.kind, from.key, work, to, it.command, since, it.last_error]
    });
    let header = ["TENANT", "KIND", "KEY", "WORK", "TO", "COMMAND", "SINCE", "LAST ERROR"];
    out.table(header, rows, "No failing deliveries or reminders.");
    note_skipped(out, &all.unreachable);
    if all.total > all.failing.len() as u64 {
        out.note(format!("There are {} in all: raise --limit.", all.total));
    }
}

fn show_abandoned(out: &Output, pages: &[AbandonedPage]) {
    let rows = pages.iter().flat_map(|page| &page.deliveries).map(|it| {
        let force = it.needs_force.as_ref().map(|why| format!(" (needs --force: {why})"));
        let to = entity_name(&it.to);
        let reason = it.reason.clone() + &force.unwrap_or_default();
        let from = &it.from;
        let tenant = tenant_name(it.from.tenant.as_ref());
        row![tenant, from.kind, from.key, it.number, to, it.command, time(it.since_ms), reason]
    });
    let header = ["TENANT", "KIND", "KEY", "NUMBER", "TO", "COMMAND", "CREATED", "REASON"];
    out.table(header, rows, "No abandoned deliveries.");
}
