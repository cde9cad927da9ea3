//! Sending a [`NodeQuery`] to a member, and answering those of other members.

use std::time::Duration;

use duractor_journal::Member;
use futures_util::{FutureExt, future::BoxFuture};

use super::{
    handle::Cluster,
    model::error::{ClusterError, RejectReason},
    protocol::{
        queries::NodeQuery,
        wire::{Reply, Request},
    },
};
use crate::config::Config;

impl Cluster {
    /// Returns the configuration with which this node started.
    #[must_use]
    pub fn config(&self) -> &Config {
        &self.shared.config
    }

    /// Answers queries of type `Q` with `handler` until the cluster is shut down. Replaces any
    /// earlier handler. Only members can send queries; clients cannot.
    pub fn answer<Q: NodeQuery>(
        &self,
        handler: impl Fn(Q) -> BoxFuture<'static, Q::Reply> + Send + Sync + 'static,
    ) {
        self.shared.queries.set(handler);
    }

    /// Sends a query to a member, which may be this node, and returns its
    /// [answer](Self::answer). The query is not retried, and needs no quorum.
    ///
    /// # Errors
    ///
    /// - [`RejectReason::NotNow`] if the member is unreachable or has no handler for the query.
    /// - [`RejectReason::Unfinished`] if no valid reply arrived in time. The handler may have run.
    pub async fn query<Q: NodeQuery>(
        &self,
        to: Member,
        query: &Q,
        timeout: Duration,
    ) -> Result<Q::Reply, ClusterError> {
        let body = serde_json::to_string(query).map_err(|error| RejectReason::NotNow {
            reason: format!("cannot encode the query {}: {error}", Q::NAME),
        })?;
        let reply = self.query_text(to, Q::NAME, body, timeout).await?;
        Ok(serde_json::from_str(&reply).map_err(|error| RejectReason::Unfinished {
            reason: format!("cannot decode the reply to {}: {error}", Q::NAME),
        })?)
    }

    #[inline(never)]
    fn query_text(
        &self,
        to: Member,
        name: &'static str,
        body: String,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<String, RejectReason>> {
        let shared = &self.shared;
        let unfinished = |reason| RejectReason::Unfinished { reason };
        let run = async move {
            let reply = if to == shared.me {
                let reply = tokio::time::timeout(timeout, shared.queries.answer(name, &body));
                reply.await.map_err(|_| unfinished(format!("{to} did not respond in time")))?
            } else {
                let request = Request::Query { name: name.to_owned(), body };
                shared.calls.ask(to, request, timeout).await?
            };
            match reply.into_result()? {
                Reply::Queried { body } => Ok(body),
                _ => Err(unfinished(format!("{to} sent an unexpected response"))),
            }
        };
        run.boxed()
    }
}
