//! A write to one key, on its own or as part of a batch or a transaction.

use std::{future::IntoFuture, sync::Arc, time::Duration};

use bytes::Bytes;
use duractor_journal::{Ack, EntityId, InvalidId, RequestId};
use futures_util::future::BoxFuture;

use super::{
    backend::Target,
    chunks,
    commands::{Action, Expected, WriteHead, Written},
    error::StoreError,
    scope::Scope,
    state::Manifest,
    value::{CHUNK_BYTES, Version},
};
use crate::{
    codec::{CodecError, command::Command},
    entity::request::generate_request_id,
    entity::{erased_effect::Options, error::AskError, metadata::Metadata, system_state::Call},
};

/// How often a large value is uploaded if deletions of the key keep discarding it.
const UPLOAD_ATTEMPTS: usize = 3;

/// A write that has not been sent yet. Set any options, then await it or add it to a
/// [batch](super::Store::write_many) or a [transaction](super::Store::transaction).
///
/// A write is retried through failovers until its timeout, and takes effect once.
///
/// # Errors
///
/// Awaiting it fails with [`StoreError::Conflict`] if its condition does not hold, with
/// [`StoreError::TooLarge`], or like a command.
///
/// # Cancel safety
///
/// If the future is dropped, the write may still take effect, but never in part.
#[must_use = "nothing is written until this is awaited"]
pub struct StoreWrite<R> {
    pub(super) write: PendingWrite,
    /// Converts the entity's reply, unless it is the reply to another kind of write.
    pub(super) output: fn(Written) -> Option<R>,
}

/// A write without its type.
pub(super) struct PendingWrite {
    pub(super) scope: Arc<Scope>,
    pub(super) entity: Result<EntityId, InvalidId>,
    pub(super) change: Change,
    pub(super) expected: Expected,
    pub(super) options: Options,
    pub(super) timeout: Duration,
}

pub(super) enum Change {
    /// Saves the value that the future encodes.
    Save(BoxFuture<'static, Result<Bytes, StoreError>>),
    Delete,
    Check,
}

/// An encoded write.
pub(super) struct Prepared {
    pub(super) call: Call,
    /// The upload that must come first.
    pub(super) upload: Option<(u64, Vec<Bytes>)>,
}

impl<R> StoreWrite<R> {
    /// Writes only if the key has this version. `None` means that it must have no value.
    pub fn if_version(mut self, version: impl Into<Option<Version>>) -> Self {
        self.write.expected = version.into().map_or(Expected::Absent, Expected::Version);
        self
    }

    /// Writes only if the key has no value.
    pub fn if_absent(self) -> Self {
        self.if_version(None)
    }

    /// Sets the request id, instead of a generated one. Repeating the write with the same id, even
    /// from another process, returns the original result and changes nothing. See
    /// [`Ask::request_id`](crate::entities::Ask::request_id).
    pub fn request_id(mut self, id: RequestId) -> Self {
        self.write.options.request_id = Some(id);
        self
    }

    /// Sets how long to wait for each reply. A large value needs one for each chunk.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.write.timeout = timeout;
        self
    }

    /// Sets when the write is acknowledged. See [`Ask::ack`](crate::entities::Ask::ack).
    pub fn ack(mut self, ack: Ack) -> Self {
        self.write.options.ack = ack;
        self
    }

    /// Attaches metadata to the write's event. See [`Ask::metadata`](crate::entities::Ask::metadata).
    pub fn metadata(mut self, metadata: Metadata) -> Self {
        self.write.options.metadata = metadata;
        self
    }
}

impl<R: 'static> IntoFuture for StoreWrite<R> {
    type Output = Result<R, StoreError>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let written = self.write.run();
        let output = self.output;
        Box::pin(async move {
            let written = written.await?;
            output(written).ok_or_else(|| {
                let expected = "this write".to_owned();
                let found = format!("{written:?}");
                AskError::RequestIdReused(CodecError::OtherReply { expected, found }).into()
            })
        })
    }
}

impl Change {
    pub(super) async fn prepare(
        self,
        scope: &Scope,
        expected: Expected,
    ) -> Result<Prepared, StoreError> {
        let (action, value, upload) = match self {
            Self::Delete => (Action::Delete, None, None),
            Self::Check => (Action::Check, None, None),
            Self::Save(encode) => match encode.await? {
                value if value.len() <= CHUNK_BYTES => (Action::Save, Some(value), None),
                value => {
                    let upload = scope.backend.env().entropy.next_u64();
                    let data = chunks::split(&value);
                    let bytes = value.len() as u64;
                    let chunks = data.len() as u32;
                    let manifest = Manifest { upload, schema: scope.write.version, bytes, chunks };
                    (Action::SaveLarge(manifest), None, Some((upload, data)))
                }
            },
        };
        let payload = WriteHead { action, expected }.payload(value.as_deref())?;
        let command = WriteHead::NAME.to_owned();
        let version = scope.write.version;
        Ok(Prepared { call: Call { command, version, payload }, upload })
    }
}

impl PendingWrite {
    fn run(self) -> BoxFuture<'static, Result<Written, StoreError>> {
        let Self { scope, entity, change, expected, mut options, timeout } = self;
        Box::pin(async move {
            let entity = entity?;
            let Prepared { call, upload } = change.prepare(&scope, expected).await?;
            if options.request_id.is_none() {
                options.request_id = generate_request_id(&*scope.backend.env().entropy);
            }
            let target = Target { timeout, ..scope.target(&entity) };
            scope.backend.admit(&entity)?;
            let _stale = scope.writing(&entity);
            // The write comes first even for a large value, so that a conflict or a duplicate
            // request is found without an upload.
            let mut uploads = 0;
            loop {
                match (target.send::<WriteHead>(&call, options.clone()).await?, &upload) {
                    (Written::Incomplete, Some((id, data))) if uploads < UPLOAD_ATTEMPTS => {
                        uploads += 1;
                        chunks::upload(&target, *id, data.clone()).await?;
                    }
                    (written, _) => return accepted(written, &entity),
                }
            }
        })
    }
}

/// Turns a reply that reports a failure into an error.
pub(super) fn accepted(written: Written, entity: &EntityId) -> Result<Written, StoreError> {
    match written {
        Written::Conflict(actual) => Err(StoreError::Conflict { entity: entity.clone(), actual }),
        Written::Incomplete => Err(StoreError::Interrupted { entity: entity.clone() }),
        written => Ok(written),
    }
}
