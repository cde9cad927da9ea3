//! Typed queries from one member to another, and the handlers that answer them.

use std::{collections::BTreeMap, future::ready, sync::Arc};

use futures_util::{FutureExt, future::BoxFuture};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};

use super::wire::Reply;
use crate::cluster::model::error::RejectReason;

/// A request to one particular node, for operator tools. See
/// [`Cluster::query`](crate::cluster::Cluster::query).
///
/// Queries and replies are sent as JSON. Give any field that you add later a `#[serde(default)]`,
/// so that different releases understand each other.
pub trait NodeQuery: Serialize + DeserializeOwned + Send + Sync + 'static {
    /// The name that identifies the query between nodes. Names that start with `duractor.` are
    /// reserved.
    const NAME: &'static str;
    /// The type of the reply.
    type Reply: Serialize + DeserializeOwned + Send + 'static;
}

type Handler = Arc<dyn Fn(&str) -> BoxFuture<'static, Reply> + Send + Sync>;

/// A node's handlers, by the name of their query.
#[derive(Default)]
pub(crate) struct QueryHandlers(Mutex<BTreeMap<&'static str, Handler>>);

impl QueryHandlers {
    pub(crate) fn set<Q: NodeQuery>(
        &self,
        handler: impl Fn(Q) -> BoxFuture<'static, Q::Reply> + Send + Sync + 'static,
    ) {
        let encode = |reply: Q::Reply| match serde_json::to_string(&reply) {
            Ok(body) => Reply::Queried { body },
            Err(error) => {
                let reason = format!("cannot encode the reply to {}: {error}", Q::NAME);
                Reply::Rejected { rejection: RejectReason::Unfinished { reason } }
            }
        };
        let erased = move |body: &str| match serde_json::from_str(body) {
            Ok(query) => handler(query).map(encode).boxed(),
            Err(error) => reject(format!("cannot decode the query {}: {error}", Q::NAME)),
        };
        self.0.lock().insert(Q::NAME, Arc::new(erased));
    }

    /// Drops all handlers. They may refer to the node, and would then keep it alive.
    pub(crate) fn clear(&self) {
        let handlers = std::mem::take(&mut *self.0.lock());
        drop(handlers);
    }

    pub(crate) fn answer(&self, name: &str, body: &str) -> BoxFuture<'static, Reply> {
        let handler = self.0.lock().get(name).cloned();
        match handler {
            Some(handler) => handler(body),
            None => reject(format!("the node is starting, or does not serve the query {name}")),
        }
    }
}

fn reject(reason: String) -> BoxFuture<'static, Reply> {
    ready(Reply::Rejected { rejection: RejectReason::NotNow { reason } }).boxed()
}
