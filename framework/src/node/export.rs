//! Exporting and importing events through a node.

use bytes::Bytes;
use duractor_journal::wait::Boxed;
use futures_util::stream::BoxStream;

use super::Node;
use crate::{
    entity::error::AskError,
    services::export::{
        Import, ImportBatch, ImportError, ImportReport, ImportStep, Selection, export, import_batch,
    },
};

impl Node {
    /// Exports events of the whole cluster as JSON lines, without starting their entities.
    ///
    /// Each item has any number of whole lines, and is empty if the events just read were not
    /// selected. The export is complete only if the stream ends without an error. All entities are
    /// read as of the moment at which the first of them is requested. Kinds that delete events take
    /// no snapshots from then until the stream ends or is dropped.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::UnknownCommand`] for a kind that is unknown or one of Duractor's own, and
    /// [`AskError::InvalidId`] for an invalid kind or key. The stream fails with
    /// [`AskError::Unavailable`] if a shard does not reply, if a member runs an earlier release, if
    /// a failover has let a snapshot replace events that the export needs, or if it has not been
    /// polled for 5 seconds while other exports wait for memory.
    ///
    /// # Examples
    ///
    /// ```
    /// use duractor::{Node, export::Selection};
    /// use futures_util::TryStreamExt;
    ///
    /// # async fn save(node: &Node, file: &mut impl std::io::Write) -> Result<(), duractor::BoxError> {
    /// let mut chunks = node.export(Selection::default().kind("order")).await?;
    /// while let Some(lines) = chunks.try_next().await? {
    ///     file.write_all(&lines)?;
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn export(
        &self,
        selection: Selection,
    ) -> Result<BoxStream<'static, Result<Bytes, AskError>>, AskError> {
        let selection = self.confine(selection, |it, tenant| it.tenant(tenant.clone()));
        export(self.shared.clone(), selection).await
    }

    /// Imports a file of JSON lines into the cluster. Every line is checked before any is written.
    ///
    /// Events that the cluster already has are skipped, so an import that fails, or whose future is
    /// dropped, can be completed by repeating it.
    ///
    /// The file's pending deliveries, reminders and calls wait for [`resume_work`](Self::resume_work),
    /// because the source may run them too. All other work continues.
    ///
    /// # Errors
    ///
    /// Returns an [`ImportError`], which says whether anything was written.
    ///
    /// # Examples
    ///
    /// ```
    /// use duractor::{Node, export::Import};
    ///
    /// # async fn load(node: &Node) -> Result<(), duractor::BoxError> {
    /// let line = r#"{"kind": "counter", "key": "visits", "name": "Added", "payload": 5}"#;
    /// let report = node.import(Import::read(line.as_bytes(), tempfile::tempfile)?).await?;
    /// println!("{} new events", report.events);
    /// # Ok(()) }
    /// ```
    pub async fn import(&self, import: Import) -> Result<ImportReport, ImportError> {
        self.import_boxed(self.confine(import, |it, tenant| it.into_tenant(tenant.clone()))).await
    }

    #[inline(never)]
    fn import_boxed(&self, mut import: Import) -> Boxed<'_, Result<ImportReport, ImportError>> {
        Boxed::new(async move {
            let mut step = ImportStep::Check;
            loop {
                let failed = |step, error| match step {
                    ImportStep::Check => ImportError::Unavailable(error),
                    _ => ImportError::Interrupted(error),
                };
                let read = self.shared.env.offload(move || (import.next_batch(), import)).await;
                let (batch, rest) = read.ok_or_else(|| failed(step, AskError::ShuttingDown))?;
                import = rest;
                let Some(batch) = batch? else { return import.finish() };
                step = batch.step;
                import.record(self.import_batch(batch).await.map_err(|it| failed(step, it))?);
            }
        })
    }

    /// Runs one step of an import on one batch from [`Import::next_batch`]. The report numbers bad
    /// lines within the batch.
    ///
    /// # Errors
    ///
    /// Returns [`AskError::Unavailable`] if a shard cannot check its lines, and
    /// [`AskError::OutcomeUnknown`] if it cannot write them. It is safe to repeat the call.
    pub async fn import_batch(&self, batch: ImportBatch) -> Result<ImportReport, AskError> {
        import_batch(&self.shared, batch).await
    }
}
