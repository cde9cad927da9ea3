//! Waiting for a workflow's output.

use futures_util::StreamExt;

use super::{definition::Workflow, history::History, run::Run};
use crate::{
    codec::command::decode_reply,
    entity::error::AskError,
    runtime::entity_ref::EntityRef,
    services::{
        query::{entity::PastState, error::QueryError},
        watch::Watch,
    },
};

/// The reason why a workflow's output is unavailable.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WorkflowError {
    /// An operator has ended the workflow, for this reason.
    #[error("the workflow was terminated: {0}")]
    Terminated(String),
    /// The workflow's entity was deleted.
    #[error("the workflow was deleted")]
    Deleted,
    /// The workflow's entity cannot be watched, or its output cannot be decoded.
    #[error(transparent)]
    Watch(#[from] QueryError),
}

impl<W: Workflow> EntityRef<Run<W>> {
    /// Waits until the workflow has been started and has ended, and returns its output.
    ///
    /// The wait has no time limit, and continues across failovers. Dropping the future has no
    /// effect on the workflow.
    ///
    /// # Errors
    ///
    /// Returns [`WorkflowError`] if the workflow was terminated or deleted, or if
    /// [`watch_state`](Self::watch_state) fails.
    pub async fn result(&self) -> Result<W::Reply, WorkflowError> {
        result::<W>(self.watch_state()).await
    }
}

/// Follows a workflow's states until it ends.
pub(crate) async fn result<W: Workflow>(
    mut states: Watch<PastState<History>>,
) -> Result<W::Reply, WorkflowError> {
    let failed = |error| WorkflowError::Watch(QueryError::Failed(error));
    while let Some(found) = states.next().await.transpose()? {
        match found.state.end {
            Some(Ok(reply)) => {
                return decode_reply::<W>(&reply).map_err(AskError::Codec).map_err(failed);
            }
            Some(Err(reason)) => return Err(WorkflowError::Terminated(reason)),
            None if found.is_deleted => return Err(WorkflowError::Deleted),
            None => {}
        }
    }
    Err(failed(AskError::ShuttingDown))
}
