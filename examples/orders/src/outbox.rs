//! The outbox of notices for an external service, and the cluster singleton that sends them.
//!
//! An entity with something to announce *delivers* a notice to the outbox entity, so the notice is
//! stored exactly once. The mailer, a singleton, sends the notices in order and then removes them.
//! If it dies in between, the next mailer resends those not known to have been sent.
//!
//! The receiver therefore gets each notice at least once. It detects duplicates by the notice's
//! number, and uses the mailer's fencing token to reject a mailer that stalled while another took
//! over. After a restore, numbers can repeat, so the receiver compares them only within a lineage.
//!
//! All this is needed only because the receiver relies on one numbered sequence of notices. For a
//! call that stands alone, use an activity, as [`payment`](crate::payment) does.

use std::{collections::BTreeMap, time::Duration};

use axum::http::{HeaderName, Request, Uri, header};
use duractor::{BoxError, Singleton, prelude::*};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::web::{self, Pool};

/// Key of the only outbox.
pub const OUTBOX: &str = "mail";
/// Header with a notice's number, which is the same each time the notice is sent.
pub const NUMBER: HeaderName = HeaderName::from_static("notice-number");
/// Header with the number of the cluster's lineage, which changes with a restore.
pub const LINEAGE: HeaderName = HeaderName::from_static("notice-lineage");
/// Header with the mailer's fencing token. A receiver should reject a token lower than one it has
/// seen.
pub const TOKEN: HeaderName = HeaderName::from_static("fencing-token");

/// Number of notices fetched at once.
const BATCH: u32 = 100;
/// Polling interval while the outbox is empty.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A notice about an order, for the external service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    pub order: String,
    pub text: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub enum OutboxEvent {
    #[event(name = "put")]
    Put { notice: Notice },
    #[event(name = "sent")]
    Sent { to: u64 },
}

/// The outbox's state: notices not known to have been sent, by number.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Waiting {
    pub notices: BTreeMap<u64, Notice>,
    /// Number of the most recently added notice.
    pub last: u64,
}

pub struct Outbox;

#[entity(kind = "outbox")]
impl Outbox {
    fn apply(waiting: &mut Waiting, event: &OutboxEvent) {
        match event {
            OutboxEvent::Put { notice } => {
                waiting.last += 1;
                waiting.notices.insert(waiting.last, notice.clone());
            }
            OutboxEvent::Sent { to } => waiting.notices.retain(|number, _| number > to),
        }
    }

    /// Uses the same settings as a [depot](crate::depot::Depots), for the same reasons.
    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(10_000).senders(200_000)
    }

    #[command(name = "put")]
    pub fn put(notice: Notice) -> Effect<Self, ()> {
        Self::persist(OutboxEvent::Put { notice }).no_reply()
    }

    /// Returns the oldest `count` notices.
    #[command(name = "oldest")]
    pub fn oldest(waiting: &Waiting, count: u32) -> Vec<(u64, Notice)> {
        let oldest = waiting.notices.iter().take(count as usize);
        oldest.map(|(number, notice)| (*number, notice.clone())).collect()
    }

    /// Marks all notices up to and including `to` as sent.
    #[command(name = "sent")]
    pub fn sent(waiting: &Waiting, to: u64) -> Effect<Self, ()> {
        match waiting.notices.first_key_value() {
            Some((first, _)) if *first <= to => Self::persist(OutboxEvent::Sent { to }).no_reply(),
            _ => Effect::reply(()),
        }
    }

    /// Returns the number of notices ever added and the number still waiting.
    #[command(name = "count")]
    pub fn count_notices(waiting: &Waiting) -> (u64, u64) {
        (waiting.last, waiting.notices.len() as u64)
    }
}

/// Runs the mailer, which sends the outbox's notices to `receiver` for as long as this node runs
/// it.
///
/// Without a receiver, it logs and removes the notices, because the outbox would otherwise grow
/// forever. The outbox also grows if the receiver keeps rejecting a notice, since later ones wait
/// for it; monitor `GET /outbox`.
///
/// # Errors
///
/// Returns an error if a notice is not accepted or a command to the outbox fails. The mailer is
/// then restarted, here or on another node, and resumes with the notices not known to have been
/// sent.
pub async fn mail(mailer: Singleton, receiver: Option<Uri>, pool: Pool) -> Result<(), BoxError> {
    let outbox = mailer.entity::<Outbox>(OUTBOX)?;
    // After a restore, some of the waiting notices have already been sent.
    mailer.work_resumed().await;
    loop {
        let notices = outbox.oldest(BATCH).await?;
        let pause = if notices.is_empty() { POLL_INTERVAL } else { Duration::ZERO };
        // Check for shutdown between batches too: the mailer's shard cannot move until this
        // function returns.
        tokio::select! {
            biased;
            () = mailer.ending() => return Ok(()),
            () = sleep(pause) => {}
        }
        if notices.is_empty() {
            continue;
        }
        let mut sent = Ok(());
        let mut to = 0;
        for (number, notice) in &notices {
            sent = send(&pool, receiver.as_ref(), &mailer, *number, notice).await;
            if sent.is_err() {
                break;
            }
            to = *number;
        }
        // Remove the notices that were accepted before any failure.
        outbox.sent(to).await?;
        sent?;
    }
}

async fn send(
    pool: &Pool,
    receiver: Option<&Uri>,
    mailer: &Singleton,
    number: u64,
    notice: &Notice,
) -> Result<(), BoxError> {
    let Some(receiver) = receiver else {
        tracing::info!(number, ?notice, "no receiver is configured; discarding the notice");
        return Ok(());
    };
    let request = Request::post(receiver)
        .header(header::CONTENT_TYPE, "application/json")
        .header(NUMBER, number)
        .header(LINEAGE, mailer.lineage().number())
        .header(TOKEN, mailer.token())
        .body(serde_json::to_vec(notice)?.into())?;
    match web::exchange(pool, request).await?.status() {
        status if status.is_success() => Ok(()),
        status => Err(format!("the receiver responded to notice {number} with {status}").into()),
    }
}
