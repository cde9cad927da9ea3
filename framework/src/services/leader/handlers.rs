//! The registry of leader-only handlers, by name.

use std::{collections::BTreeMap, future::Future, panic::AssertUnwindSafe, sync::Arc};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};

use super::error::LeaderError;
use crate::{
    codec::{
        command::{Command, encode_reply},
        nesting::{MAX_DEPTH, with_max_depth},
    },
    entity::erased_effect::panic_text,
    runtime::error::NodeError,
};

/// The leadership under which this node is running leader-only work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Leadership {
    pub(super) token: u64,
}

impl Leadership {
    /// Returns the fencing token. Every later leader has a higher one. Pass it to external systems,
    /// and have them reject tokens lower than the highest that they have seen.
    #[must_use]
    pub fn token(self) -> u64 {
        self.token
    }
}

/// An encoded command on its way to the leader, for use by forwarders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderCall {
    /// The command's stable name.
    pub name: String,
    /// The command's version.
    pub version: u16,
    /// The command's encoded fields.
    pub payload: Bytes,
}

type Run =
    dyn Fn(Leadership, u16, Bytes) -> BoxFuture<'static, Result<Bytes, LeaderError>> + Send + Sync;

/// All leader handlers of a node.
#[derive(Default, Clone)]
pub(crate) struct Handlers(BTreeMap<&'static str, Arc<Run>>);

impl Handlers {
    pub(crate) fn add<C, F>(
        &mut self,
        handler: impl Fn(Leadership, C) -> F + Send + Sync + 'static,
    ) -> Result<(), NodeError>
    where
        C: Command,
        F: Future<Output = C::Reply> + Send + 'static,
    {
        let run: Arc<Run> = Arc::new(move |leadership, version, payload| {
            let command = with_max_depth(MAX_DEPTH, || C::decode(version, &payload));
            let running = command.map(|command| handler(leadership, command));
            Box::pin(async move {
                match AssertUnwindSafe(running?).catch_unwind().await {
                    Ok(reply) => encode_reply::<C>(&reply).map_err(LeaderError::reply::<C>),
                    Err(panic) => {
                        let reason = panic_text(panic.as_ref());
                        Err(LeaderError::Failed { name: C::NAME.to_owned(), reason })
                    }
                }
            })
        });
        match self.0.insert(C::NAME, run) {
            None => Ok(()),
            Some(_) => Err(NodeError::DuplicateHandler { name: C::NAME }),
        }
    }

    pub(super) fn begin(
        &self,
        leadership: Leadership,
        call: LeaderCall,
    ) -> Result<BoxFuture<'static, Result<Bytes, LeaderError>>, LeaderError> {
        let LeaderCall { name, version, payload } = call;
        let Some(run) = self.0.get(name.as_str()) else {
            return Err(LeaderError::UnknownHandler { name });
        };
        // The handler's code starts here, and may panic before its first `await`.
        let started =
            std::panic::catch_unwind(AssertUnwindSafe(|| run(leadership, version, payload)));
        started.map_err(|panic| LeaderError::Failed { name, reason: panic_text(panic.as_ref()) })
    }
}
