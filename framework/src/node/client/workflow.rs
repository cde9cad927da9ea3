//! Waiting for a workflow from a client.

use super::ClientRef;
use crate::services::workflow::{Run, Workflow, WorkflowError, result};

impl<W: Workflow> ClientRef<Run<W>> {
    /// Waits for the workflow's output, like [`EntityRef::result`](crate::EntityRef::result).
    ///
    /// # Errors
    ///
    /// The same as for that method.
    pub async fn result(&self) -> Result<W::Reply, WorkflowError> {
        result::<W>(self.watch_state()).await
    }
}
