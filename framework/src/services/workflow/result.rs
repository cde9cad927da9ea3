//! Reading a workflow's output and progress.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt};

use super::{
    commands::{ReadProgress, Status, WorkflowStatus},
    definition::{Progress, Workflow},
    ending::is_removal,
    history::History,
    record::Record,
    run::Run,
    waiters,
};
use crate::{
    codec::{CodecError, command::decode_reply},
    entity::{caller::CommandError, error::AskError},
    runtime::entity_ref::EntityRef,
    services::{
        query::{change::Action, entity::PastState, error::QueryError},
        watch::{Watch, reader::Connection},
    },
};

/// The names of the events that end a run.
const ENDINGS: &[&str] = &["finished", "terminated"];

/// The reason why a workflow's output is unavailable.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum WorkflowError {
    /// An operator or its parent has ended the workflow, for this reason.
    #[error("the workflow was terminated: {0}")]
    Terminated(String),
    /// The workflow's entity was deleted.
    #[error("the workflow was deleted")]
    Deleted,
    /// The workflow's entity cannot be watched, or its output cannot be decoded.
    #[error(transparent)]
    Watch(#[from] QueryError),
    /// The run cannot continue, for this reason, until its code or an operator changes that.
    #[error("the workflow is quarantined: {0}")]
    Quarantined(String),
}

impl<W: Workflow> EntityRef<Run<W>> {
    /// Waits until the workflow has been started and has ended, and returns its output.
    ///
    /// The wait has no time limit, continues across failovers and
    /// [continuations](super::Flow::continue_as_new), and does not keep the run in memory. Dropping
    /// the future has no effect on the workflow.
    ///
    /// # Errors
    ///
    /// Returns [`WorkflowError`] if the workflow was terminated, deleted or quarantined, or if a
    /// [`watch`](Self::watch) of it fails.
    pub async fn result(&self) -> Result<W::Reply, WorkflowError> {
        if let Some(end) = waiters::ask(&self.kind.shared, &self.id).await {
            return output::<W>(end);
        }
        result::<W, _>(Arc::new(self.clone()), || self.ask(Status::default()).into_future()).await
    }
}

impl<W: Workflow<Reply = Result<T, X>>, T, X> EntityRef<Run<W>> {
    /// Waits like [`result`](Self::result), and merges the workflow's own error with
    /// [`WorkflowError`], so that one `?` handles both.
    ///
    /// # Errors
    ///
    /// Returns [`CommandError::Rejected`] if the function has returned an error.
    pub async fn try_result(&self) -> Result<T, CommandError<X, WorkflowError>> {
        self.result().await?.map_err(CommandError::Rejected)
    }
}

impl<W: Progress> EntityRef<Run<W>> {
    /// Returns the value of the run's last [`set_progress`](super::Flow::set_progress), if there was
    /// one. The value remains after the run has ended.
    ///
    /// # Errors
    ///
    /// Fails like a read, or with [`AskError::Codec`] if the value has another type.
    pub async fn progress(&self) -> Result<Option<W::Value>, AskError> {
        progress::<W>(self.ask(ReadProgress).await?)
    }
}

pub(crate) fn progress<W: Progress>(json: Option<String>) -> Result<Option<W::Value>, AskError> {
    json.map(|json| serde_json::from_str(&json)).transpose().map_err(|error| {
        let (name, reason) = ("progress".to_owned(), error.to_string());
        AskError::Codec(CodecError::Malformed { name, version: 1, reason })
    })
}

/// Waits for a workflow's output. Only its `status` and the event that ends it are transferred.
pub(crate) async fn result<W: Workflow, F>(
    run: Arc<dyn Connection>,
    status: impl Fn() -> F,
) -> Result<W::Reply, WorkflowError>
where
    F: Future<Output = Result<WorkflowStatus<W::Reply>, AskError>>,
{
    loop {
        return match wait::<W, F>(&run, &status).await {
            // The run has continued as new, or has a snapshot after its end.
            Err(WorkflowError::Watch(QueryError::MissedEvents { .. })) => continue,
            Err(WorkflowError::Watch(QueryError::Failed(AskError::Quarantined {
                reason, ..
            }))) => Err(WorkflowError::Quarantined(reason.to_string())),
            result => result,
        };
    }
}

fn failed(error: AskError) -> WorkflowError {
    WorkflowError::Watch(QueryError::Failed(error))
}

fn output<W: Workflow>(end: Result<Bytes, String>) -> Result<W::Reply, WorkflowError> {
    let reply = end.map_err(|reason| match is_removal(&reason) {
        true => WorkflowError::Deleted,
        false => WorkflowError::Terminated(reason),
    })?;
    decode_reply::<W>(&reply).map_err(AskError::Codec).map_err(failed)
}

async fn wait<W: Workflow, F>(
    run: &Arc<dyn Connection>,
    status: &impl Fn() -> F,
) -> Result<W::Reply, WorkflowError>
where
    F: Future<Output = Result<WorkflowStatus<W::Reply>, AskError>>,
{
    let output = output::<W>;
    let mut changes = Watch::named::<Run<W>>(run.clone(), ENDINGS).starting_now().started().await?;
    let is_running = match status().await {
        Ok(WorkflowStatus::Finished(output)) => return Ok(output),
        Ok(WorkflowStatus::Terminated(reason)) => return output(Err(reason)),
        Err(error @ AskError::Quarantined { .. }) => return Err(failed(error)),
        status => matches!(status, Ok(WorkflowStatus::Running)),
    };
    // Only a watch tells a deleted run from a new one, and waits for a busy or a standby node.
    if !is_running {
        let mut states = Watch::<PastState<History>>::states(run.clone(), None);
        match states.try_next().await? {
            Some(PastState { state: History { end: Some(end), .. }, .. }) => return output(end),
            Some(PastState { is_deleted: true, .. }) => return Err(WorkflowError::Deleted),
            _ => {}
        }
    }
    while let Some(change) = changes.next().await.transpose()? {
        match change.action {
            Action::Event(Record::Finished { reply }) => return output(Ok(reply)),
            Action::Event(Record::Terminated { reason }) => return output(Err(reason)),
            Action::Event(_) => {}
            Action::Deleted | Action::Erased => return Err(WorkflowError::Deleted),
        }
    }
    Err(failed(AskError::ShuttingDown))
}
