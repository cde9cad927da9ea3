//! Calls between the nodes of a cluster.

use std::{sync::Arc, time::Duration};

use duractor::{
    Node,
    cluster::{ClusterError, NodeQuery, RejectReason},
};
use duractor_journal::Member;
use futures_util::FutureExt;

use crate::error::{BackupError, Result};

/// The member id of a node without a cluster.
const STANDALONE: Member = Member::new(1, 1);

/// A request from one node to another.
pub(crate) trait Call<T>: NodeQuery<Reply = Result<T, String>> {
    type Context;

    fn answer(self, context: Arc<Self::Context>) -> impl Future<Output = Result<T>> + Send;
}

/// The state with which a node sends and answers calls.
pub(crate) trait Calls: Send + Sync + Sized + 'static {
    fn node(&self) -> &Node;

    fn members(&self) -> Vec<Member> {
        match self.node().cluster() {
            Some(cluster) => cluster.state().present().into_keys().collect(),
            None => vec![STANDALONE],
        }
    }

    /// Answers other nodes' calls of one type.
    fn serve<C: Call<T, Context = Self>, T: 'static>(self: &Arc<Self>) {
        let (Some(cluster), context) = (self.node().cluster(), Arc::downgrade(self)) else {
            return;
        };
        cluster.answer(move |call: C| {
            let context = context.upgrade();
            let answer = async move {
                let context = context.ok_or("the node has stopped")?;
                call.answer(context).await.map_err(|error| error.to_string())
            };
            answer.boxed()
        });
    }

    async fn ask<C: Call<T, Context = Self>, T>(
        self: &Arc<Self>,
        member: Member,
        call: C,
        timeout: Duration,
    ) -> Result<T> {
        let Some(cluster) = self.node().cluster() else { return call.answer(self.clone()).await };
        let reply = cluster.query(member, &call, timeout).await;
        let reply = reply.unwrap_or_else(|error| match error {
            ClusterError::Refused(RejectReason::NotNow { .. }) => {
                Err("it is unreachable or starting, or it has no backup.url or site.name"
                    .to_owned())
            }
            error => Err(error.to_string()),
        });
        reply.map_err(|reason| BackupError::unavailable(format!("node {}: {reason}", member.node)))
    }
}
