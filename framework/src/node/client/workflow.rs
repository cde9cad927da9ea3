//! Reading a workflow's output and progress from a client.

use super::ClientRef;
use crate::{
    entity::{caller::CommandError, error::AskError, shapes},
    services::workflow::{
        Progress, ReadProgress, Run, Status, Workflow, WorkflowError, progress, result,
    },
};

impl<W: Workflow> ClientRef<Run<W>> {
    /// Waits for the workflow's output, like [`EntityRef::result`](crate::EntityRef::result).
    ///
    /// # Errors
    ///
    /// The same as for that method.
    pub async fn result(&self) -> Result<W::Reply, WorkflowError> {
        let run = self.connection(shapes::events::<Run<W>>());
        result::<W, _>(run, || self.ask(Status::default()).into_future()).await
    }
}

impl<W: Workflow<Reply = Result<T, X>>, T, X> ClientRef<Run<W>> {
    /// Waits for the workflow's output, like [`EntityRef::try_result`](crate::EntityRef::try_result).
    ///
    /// # Errors
    ///
    /// The same as for that method.
    pub async fn try_result(&self) -> Result<T, CommandError<X, WorkflowError>> {
        self.result().await?.map_err(CommandError::Rejected)
    }
}

impl<W: Progress> ClientRef<Run<W>> {
    /// Returns the run's progress, like [`EntityRef::progress`](crate::EntityRef::progress).
    ///
    /// # Errors
    ///
    /// The same as for that method.
    pub async fn progress(&self) -> Result<Option<W::Value>, AskError> {
        progress::<W>(self.ask(ReadProgress).await?)
    }
}
