//! A short wait for the end of a run, on its owner.
//!
//! Most runs that a caller waits for are short, and this takes one request where a watch takes
//! three. It reports only an end that is committed during the wait, and leaves all else to a watch.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use dashmap::DashMap;
use duractor_journal::EntityId;
use tokio::{sync::watch, time::timeout};

use super::{
    record::Record,
    runs::{self, RunStatus},
};
use crate::{
    Command,
    entity::error::AskError,
    runtime::{dispatch, node_context::NodeContext, service::Inbound},
    support::task::deadline,
};

/// How long the owner waits. A caller learns of a quarantine or a new owner this much later.
const WAIT: Duration = Duration::from_millis(500);

/// A run's encoded output, or the reason for its termination.
type End = Result<Bytes, String>;

#[derive(Command)]
#[command(name = "duractor.await-workflow", reply = Option<End>)]
pub(super) struct Await;

/// The runs of this node that a request waits for.
#[derive(Default)]
pub(super) struct Waiters(DashMap<EntityId, watch::Sender<Option<End>>>);

/// Returns the end of a run if that happens soon.
pub(super) async fn ask(shared: &Arc<NodeContext>, run: &EntityId) -> Option<End> {
    tokio::select! {
        biased;
        () = shared.status.closing() => None,
        end = dispatch::ask(shared, run, &Await, (false, deadline(2 * WAIT))) => end.ok()?,
    }
}

pub(super) async fn answer(inbound: Inbound<Await>) -> Result<Option<End>, AskError> {
    let Inbound { shared, entity, .. } = inbound;
    let mailbox = shared.registry(entity.kind()).and_then(|kind| kind.find(&entity));
    if mailbox.is_none_or(|mailbox| mailbox.check_not_quarantined().is_err()) {
        return Ok(None);
    }
    let Waiters(waiters) = shared.state();
    let mut ended = waiters.entry(entity.clone()).or_default().subscribe();
    let wait = async {
        if runs::has_status(&shared, &entity, RunStatus::Running).await {
            let _ = ended.changed().await;
        }
    };
    tokio::select! {
        biased;
        () = shared.status.closing() => {}
        _ = timeout(WAIT, wait) => {}
    }
    let end = ended.borrow().clone();
    drop(ended);
    waiters.remove_if(&entity, |_, sender| sender.is_closed());
    Ok(end)
}

/// Answers the requests that wait for a run, if this committed record ends it.
pub(super) fn notify(shared: &NodeContext, run: &EntityId, record: &Record) {
    let end = match record {
        Record::Finished { reply } => Ok(reply.clone()),
        Record::Terminated { reason } => Err(reason.clone()),
        _ => return,
    };
    if let Some((_, sender)) = shared.state::<Waiters>().0.remove(run) {
        sender.send_replace(Some(end));
    }
}
