//! The handler's access to an entity's rows, which keeps the indexes and totals in step.

use std::{collections::BTreeMap, ops::ControlFlow, sync::Arc};

use duractor::{EntityId, Metadata, Seq, Timestamp, projection::SinkError, storage::ShardId};
use serde::Serialize;

use super::{
    error::Result,
    key,
    layer::Layer,
    layout::{self, Derived, Space, StoredRow, StoredSum, decode_row},
    query::{Row, Source},
    schema::Schema,
    snapshot::Snapshot,
};

/// The rows of the entity whose event is being handled. An entity has one main row of each type,
/// and any number of [parts](Self::part).
///
/// Changes become visible together when the batch ends, and are discarded if the handler fails.
///
/// The methods fail if the row's type is not declared or cannot be encoded, or if the file cannot
/// be read. Return such an error from the handler.
pub struct Rows<'a> {
    pub(super) transaction: &'a mut Transaction,
    pub(super) context: &'a EventContext,
    pub(super) part: Option<Vec<u8>>,
}

/// What is known about the event that is being handled.
pub(super) struct EventContext {
    pub(super) entity: EntityId,
    pub(super) seq: Seq,
    pub(super) timestamp: Timestamp,
    pub(super) metadata: Metadata,
}

impl<'a> Rows<'a> {
    /// Returns the entity that owns the rows.
    #[must_use]
    pub fn entity(&self) -> &EntityId {
        &self.context.entity
    }

    /// Returns the event's sequence number.
    #[must_use]
    pub fn seq(&self) -> Seq {
        self.context.seq
    }

    /// Returns the event's time.
    #[must_use]
    pub fn timestamp(&self) -> Timestamp {
        self.context.timestamp
    }

    /// Returns the event's metadata.
    #[must_use]
    pub fn metadata(&self) -> &Metadata {
        &self.context.metadata
    }

    /// Selects the entity's rows with this key instead of its main rows, such as one line of an
    /// order. Parts do not nest.
    ///
    /// # Errors
    ///
    /// Fails if the key contains a map.
    pub fn part(&mut self, key: &(impl Serialize + ?Sized)) -> Result<Rows<'_>, SinkError> {
        let part = Some(key::encode_part(key)?);
        Ok(Rows { transaction: self.transaction, context: self.context, part })
    }

    /// Returns the row of type `R`.
    ///
    /// # Errors
    ///
    /// See [`Rows`].
    pub fn get<R: Row>(&self) -> Result<Option<R>, SinkError> {
        let stored = self.transaction.row(&self.address::<R>()?)?;
        Ok(stored.map(|stored| decode_row(&stored)).transpose()?)
    }

    /// Inserts or replaces the row of type `R`.
    ///
    /// # Errors
    ///
    /// See [`Rows`].
    pub fn put<R: Row>(&mut self, row: R) -> Result<(), SinkError> {
        let address = self.address::<R>()?;
        let old = self.transaction.row(&address)?;
        Ok(self.transaction.replace(&address, old.as_deref(), Some(&layout::encode(&row)?))?)
    }

    /// Changes the row of type `R`. Does nothing if there is none.
    ///
    /// # Errors
    ///
    /// See [`Rows`].
    pub fn update<R: Row>(&mut self, change: impl FnOnce(&mut R)) -> Result<(), SinkError> {
        let address = self.address::<R>()?;
        let Some(old) = self.transaction.row(&address)? else { return Ok(()) };
        let mut row = decode_row(&old)?;
        change(&mut row);
        Ok(self.transaction.replace(&address, Some(&old), Some(&layout::encode(&row)?))?)
    }

    /// Changes the row of type `R`, starting from its default if there is none.
    ///
    /// # Errors
    ///
    /// See [`Rows`].
    pub fn upsert<R>(&mut self, change: impl FnOnce(&mut R)) -> Result<(), SinkError>
    where
        R: Row + Default,
    {
        let address = self.address::<R>()?;
        let old = self.transaction.row(&address)?;
        let mut row = old.as_deref().map(decode_row).transpose()?.unwrap_or_default();
        change(&mut row);
        Ok(self.transaction.replace(&address, old.as_deref(), Some(&layout::encode(&row)?))?)
    }

    /// Removes the row of type `R`, if there is one.
    ///
    /// # Errors
    ///
    /// See [`Rows`].
    pub fn delete<R: Row>(&mut self) -> Result<(), SinkError> {
        Ok(self.transaction.delete(&self.address::<R>()?)?)
    }

    fn address<R: Row>(&self) -> Result<Address<'a>> {
        let (table, _) = self.transaction.schema.find(Source::table::<R>())?;
        let entity = &self.context.entity;
        let id = layout::row_id(entity.kind(), entity.local_key(), self.part.as_deref());
        Ok(Address { table, tenant: entity.tenant(), id })
    }
}

/// The location of a row.
struct Address<'a> {
    table: Space,
    tenant: Option<&'a str>,
    id: Vec<u8>,
}

/// The uncommitted changes of one batch.
pub(super) struct Transaction {
    snapshot: Arc<Snapshot>,
    schema: Arc<Schema>,
    shard: [u8; 2],
    changes: BTreeMap<Vec<u8>, Option<Arc<[u8]>>>,
}

impl Transaction {
    pub(super) fn new(snapshot: Arc<Snapshot>, schema: Arc<Schema>, shard: ShardId) -> Self {
        Self { snapshot, schema, shard: shard.0.to_be_bytes(), changes: BTreeMap::new() }
    }

    /// Returns the changes.
    pub(super) fn into_layer(self) -> Layer {
        Layer::default().with(self.changes.iter().map(|(key, value)| (&key[..], value.as_deref())))
    }

    /// Removes all rows of an entity.
    pub(super) fn remove_entity(&mut self, entity: &EntityId) -> Result<()> {
        let tenant = entity.tenant();
        let owner = layout::owner(entity.kind(), entity.local_key());
        for table in self.schema.clone().tables() {
            let low = layout::key_of(table, tenant, &[&owner]);
            let high = key::after(low.clone());
            let id_start = low.len() - owner.len();
            let mut keys = Vec::new();
            self.snapshot.scan((&low, &high), false, &mut |key, _| {
                keys.push(key.to_vec());
                Ok(ControlFlow::Continue(()))
            })?;
            keys.extend(self.changes.range(low..high).map(|(key, _)| key.clone()));
            for key in keys {
                let id = layout::split_shard(&key[id_start..])?.0.to_vec();
                self.delete(&Address { table, tenant, id })?;
            }
        }
        Ok(())
    }

    fn get(&self, key: &[u8]) -> Result<Option<Arc<[u8]>>> {
        self.changes.get(key).cloned().map_or_else(|| self.snapshot.get(key), Ok)
    }

    fn row_key(&self, address: &Address<'_>) -> Vec<u8> {
        layout::key_of(address.table, address.tenant, &[&address.id, &self.shard])
    }

    fn row(&self, address: &Address<'_>) -> Result<Option<Arc<[u8]>>> {
        self.get(&self.row_key(address))
    }

    fn delete(&mut self, address: &Address<'_>) -> Result<()> {
        self.row(address)?.map_or(Ok(()), |old| self.replace(address, Some(&old), None))
    }

    /// Replaces the stored row `old` with the encoded row `new`.
    fn replace(&mut self, at: &Address<'_>, old: Option<&[u8]>, new: Option<&[u8]>) -> Result<()> {
        let old = old.map(layout::decode::<StoredRow>).transpose()?;
        let derive =
            |row| self.schema.derive(at.table, row).map(|derived| StoredRow { row, derived });
        let new = new.map(derive).transpose()?;
        let value = new.as_ref().map(layout::encode).transpose()?;
        let [old, new] = [old, new].map(|row| row.map(|row| row.derived).unwrap_or_default());
        for removed in old.iter().filter(|entry| new.binary_search(entry).is_err()) {
            self.change_derived(at, removed, false)?;
        }
        for added in new.iter().filter(|entry| old.binary_search(entry).is_err()) {
            self.change_derived(at, added, true)?;
        }
        self.changes.insert(self.row_key(at), value.map(Into::into));
        Ok(())
    }

    fn change_derived(&mut self, row: &Address<'_>, entry: &Derived, is_added: bool) -> Result<()> {
        let Some((amount, label)) = &entry.amount else {
            let key = layout::key_of(entry.space, row.tenant, &[&entry.key, &row.id, &self.shard]);
            let value = is_added.then(|| layout::encode(&row.id.len())).transpose()?;
            self.changes.insert(key, value.map(Into::into));
            return Ok(());
        };
        let key = layout::key_of(entry.space, row.tenant, &[&entry.key, &self.shard]);
        let old = self.get(&key)?;
        let old: StoredSum = old.as_deref().map(layout::decode).transpose()?.unwrap_or_default();
        let sign = if is_added { 1 } else { -1 };
        let count = old.count.checked_add_signed(sign).ok_or_else(layout::malformed)?;
        let change = i128::from(sign) * i128::from(*amount);
        let sum = old.sum.checked_add(change).ok_or_else(layout::malformed)?;
        let value = (count > 0).then(|| layout::encode(&StoredSum { count, sum, label }));
        self.changes.insert(key, value.transpose()?.map(Into::into));
        Ok(())
    }
}
