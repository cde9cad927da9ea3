//! Calls on the nodes of a deployment, and waits for conditions.

use std::sync::atomic::Ordering::Relaxed;

use duractor_testkit::__private::machines::is_fully_replicated;

use super::world::World;
use crate::scenarios::prelude::*;

/// Invariant V: the time limit for each step of a recovery once all faults are healed.
pub(crate) const RECOVERY: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A time limit beyond those of the commands themselves.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

impl World {
    /// Runs a task in a node's process, and drops it if the process ends.
    pub(crate) async fn run_on<T>(
        &self,
        id: NodeId,
        time_limit: Duration,
        task: impl AsyncFnOnce(&Node) -> T,
    ) -> Result<T, String> {
        let (process, node) = self.process(id).ok_or_else(|| format!("node {id} is down"))?;
        let reply = self.place(id).call(&process, time_limit, task(&node)).await;
        reply.ok_or_else(|| format!("node {id} does not reply"))
    }

    /// Makes a call on one node.
    pub(crate) async fn ask_on<T, E: ToString>(
        &self,
        id: NodeId,
        call: impl AsyncFnOnce(&Node) -> Result<T, E>,
    ) -> Result<T, String> {
        self.run_on(id, CALL_TIMEOUT, call).await?.map_err(|it| it.to_string())
    }

    /// Returns the node whose turn it is.
    pub(crate) fn next_node(&self) -> NodeId {
        NodeId(1 + self.calls.fetch_add(1, Relaxed) % self.machines().nodes.len() as u32)
    }

    /// Makes a call on the next node.
    pub(crate) async fn ask<T, E: ToString>(
        &self,
        call: impl AsyncFnOnce(&Node) -> Result<T, E>,
    ) -> Result<T, String> {
        self.ask_on(self.next_node(), call).await
    }

    /// Repeats a call until it succeeds.
    pub(crate) async fn retry<T, E: ToString>(
        &self,
        what: &str,
        call: impl AsyncFn(&Node) -> Result<T, E>,
    ) -> Checked<T> {
        self.eventually(what, async || self.ask(&call).await).await
    }

    /// Repeats a call on each node in turn, until it has succeeded on all of them.
    pub(crate) async fn retry_on_all<T, E: ToString>(
        &self,
        time_limit: Duration,
        what: &str,
        call: impl AsyncFn(&Node) -> Result<T, E>,
    ) -> Checked {
        let until = Instant::now() + time_limit;
        for id in self.ids() {
            let left = until.saturating_duration_since(Instant::now());
            let attempt = async || self.ask_on(id, &call).await;
            self.within(left, &format!("{what} on node {id}"), attempt).await?;
        }
        Ok(())
    }

    /// Repeats an attempt until it succeeds, or [`RECOVERY`] has passed.
    pub(crate) async fn eventually<T>(
        &self,
        what: &str,
        attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Checked<T> {
        self.within(RECOVERY, what, attempt).await
    }

    /// Repeats an attempt until it succeeds, or the time limit has passed.
    pub(crate) async fn within<T>(
        &self,
        time_limit: Duration,
        what: &str,
        mut attempt: impl AsyncFnMut() -> Result<T, String>,
    ) -> Checked<T> {
        let until = Instant::now() + time_limit;
        loop {
            self.recorder().check()?;
            match attempt().await {
                Ok(done) => return Ok(done),
                Err(error) if Instant::now() > until => {
                    return violated(format!("V: timed out waiting for {what}: {error}"));
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Returns whether all nodes are up, and all shards have their replicas.
    pub(crate) fn is_whole(&self) -> bool {
        match self.is_standalone() {
            true => self.process(NodeId(1)).is_some(),
            false => is_fully_replicated(self, self.shards()),
        }
    }

    pub(crate) fn is_any_stopping(&self) -> bool {
        self.processes().iter().any(|it| it.is_stopping())
    }

    /// Describes what the status of each node reports.
    pub(crate) fn problems(&self) -> String {
        let all = self.clusters().map(|cluster| cluster.status());
        format!("{:?}", all.map(|it| (it.me, it.witness, it.problems)).collect::<Vec<_>>())
    }

    pub(crate) async fn until_whole(&self) -> Checked {
        // A node that is shutting down still has its replicas.
        let is_whole = || self.is_whole() && !self.is_any_stopping();
        let is_whole = async || is_whole().then_some(()).ok_or_else(|| self.problems());
        self.eventually("all nodes and replicas", is_whole).await
    }
}
