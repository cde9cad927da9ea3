//! Reading a key, from the cache or from its owner.

use std::sync::Arc;

use duractor_journal::EntityId;

use super::{
    chunks,
    commands::{Content, Found},
    error::StoreError,
    scope::Scope,
    value::{self, Storable, Versioned},
};
use crate::codec::CodecError;

/// How often a read starts again because its large value was replaced meanwhile.
const ATTEMPTS: usize = 16;

/// The result of a read from the owner.
pub(super) struct Read<T> {
    pub(super) value: Option<Versioned<T>>,
    revision: u64,
    /// The size of the encoded value.
    pub(super) bytes: u64,
}

/// Reads a key through the cache, if there is one.
pub(super) async fn get<T: Storable>(
    scope: &Scope,
    entity: &EntityId,
) -> Result<Option<Versioned<T>>, StoreError> {
    let fill = match scope.cache.as_ref().map(|cache| cache.table.get(entity, scope.is_stale)) {
        Some(Ok(cached)) => return Ok(cached.and_then(|it| it.downcast_ref().cloned())),
        Some(Err(fill)) => Some(fill),
        None => None,
    };
    let Read { value, revision, bytes } = newest::<T>(scope, entity).await?;
    if let Some(fill) = fill {
        fill.complete(value.clone().map(|it| Arc::new(it) as _), revision, bytes);
    }
    Ok(value)
}

/// Reads a key from its owner.
pub(super) async fn newest<T: Storable>(
    scope: &Scope,
    entity: &EntityId,
) -> Result<Read<T>, StoreError> {
    complete(scope, entity, scope.find(entity, true).await?).await
}

/// Decodes the owner's reply, and fetches the chunks of a large value.
pub(super) async fn complete<T: Storable>(
    scope: &Scope,
    entity: &EntityId,
    mut found: Found,
) -> Result<Read<T>, StoreError> {
    let mut missed = None;
    for _ in 0..ATTEMPTS {
        let revision = found.revision;
        let Some((version, content)) = found.value else {
            return Ok(Read { value: None, revision, bytes: 0 });
        };
        let unencodable = |reason| CodecError::Encode { name: T::KIND.to_owned(), reason };
        let (value, bytes) = match content {
            Content::Small { schema, bytes } => {
                (value::decode(schema, &bytes)?, bytes.len() as u64)
            }
            Content::Unencodable(reason) => return Err(unencodable(reason).into()),
            Content::Omitted => return Err(unencodable("the reply has no value".into()).into()),
            Content::Large(large) if missed == Some(large) => {
                return Err(StoreError::MissingChunks { entity: entity.clone() });
            }
            Content::Large(large) => {
                let Some(data) = chunks::download(&scope.target(entity), large).await? else {
                    (missed, found) = (Some(large), scope.find(entity, true).await?);
                    continue;
                };
                let value =
                    chunks::decode(scope.backend.env(), large.manifest.schema, data).await?;
                (value, large.bytes())
            }
        };
        return Ok(Read { value: Some(Versioned { value, version }), revision, bytes });
    }
    Err(StoreError::Interrupted { entity: entity.clone() })
}
