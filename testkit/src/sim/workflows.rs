//! The final check that no workflow is quarantined.

use std::{sync::Arc, time::Duration};

use duractor::{AskError, EntityId, Node, testing, workflow::Workflow};
use tokio::time::{Instant, sleep};

use super::world::{Inner, World};
use crate::simulator::{due, machines::Site};

/// Time limit for listing the runs, and for recovering each.
const SERVES_WITHIN: Duration = Duration::from_secs(20);
/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

impl World {
    /// Allows the run of a workflow with this key, in any tenant, to be quarantined when the test
    /// ends. The final checks then skip it.
    ///
    /// They recover every other run, even if the test never addressed it, and fail if it is
    /// quarantined. A run that the test has repaired or terminated needs no exception.
    pub fn allow_quarantine<W: Workflow>(&self, key: &str) {
        self.inner.notes.may_be_quarantined.lock().insert((W::KIND, key.to_owned()));
    }
}

/// Returns whether the test has allowed this entity to be quarantined.
pub(super) fn is_exempt(inner: &Inner, id: &EntityId) -> bool {
    let allowed = inner.notes.may_be_quarantined.lock();
    allowed.iter().any(|(kind, key)| (*kind, key.as_str()) == (id.kind(), id.local_key()))
}

/// Recovers every run, and fails if one is quarantined.
pub(super) async fn check(inner: &Arc<Inner>) -> Result<(), String> {
    let Some(node) = nodes(inner).pop().filter(|_| !inner.recorder.is_violated()) else {
        return Ok(());
    };
    let mut kinds = due::kinds(&node);
    kinds.retain(|kind| testing::is_workflow(&node, kind));
    if kinds.is_empty() {
        return Ok(());
    }
    let list = async |node: &Node| due::entities(&node.inspect(), &kinds).await;
    let runs = on_any_node(inner, list).await.ok_or("V: the workflows cannot be listed")?;
    for run in runs.iter().filter(|run| !is_exempt(inner, run)) {
        let recover = async |node: &Node| match testing::recover(node, run).await {
            Ok(()) | Err(AskError::Erased { .. }) => Some(Ok(())),
            Err(AskError::Quarantined { reason, .. }) => Some(Err(format!(
                "S: the workflow {run} is quarantined: {reason}\nIf the test expects this, call \
                 `World::allow_quarantine`."
            ))),
            Err(_) => None,
        };
        let recovered = on_any_node(inner, recover).await;
        recovered.ok_or_else(|| format!("V: {run} does not reply on any node"))??;
    }
    Ok(())
}

fn nodes(inner: &Inner) -> Vec<Arc<Node>> {
    inner.machines().nodes.keys().filter_map(|id| Some(inner.process(*id)?.1)).collect()
}

/// Tries each node in turn until one has an answer, or the time is up.
async fn on_any_node<T>(inner: &Inner, ask: impl AsyncFn(&Node) -> Option<T>) -> Option<T> {
    let end = Instant::now() + SERVES_WITHIN;
    while Instant::now() < end {
        for node in nodes(inner) {
            if let Some(answer) = ask(&node).await {
                return Some(answer);
            }
        }
        sleep(POLL_INTERVAL).await;
    }
    None
}
