//! Running queries on a snapshot.

use std::{
    ops::ControlFlow::{self, Break, Continue},
    sync::Arc,
};

use duractor::tenant::Tenant;

use super::{
    error::Result,
    key,
    layout::{self, StoredSum},
    query::{Decoder, Page, Plan, Query, Row, Source},
    schema::Schema,
    snapshot::Snapshot,
};

/// One tenant's part of one version of a read model, at one moment. See
/// [`Reader::read`](super::Reader::read).
pub struct View {
    pub(super) snapshot: Arc<Snapshot>,
    pub(super) schema: Arc<Schema>,
    pub(super) version: u32,
    pub(super) tenant: Tenant,
}

impl View {
    /// Returns the version of the projection that this view shows.
    #[must_use]
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Returns an entity's main row of type `R`. `key` does not include the tenant.
    ///
    /// # Errors
    ///
    /// Fails like [`Reader::read`](super::Reader::read).
    pub fn get<R: Row>(&self, kind: &str, key: &str) -> Result<Option<R>> {
        let (table, _) = self.schema.find(Source::table::<R>())?;
        let low = layout::key_of(table, self.tenant(), &[&layout::row_id(kind, key, None)]);
        let mut row = None;
        self.snapshot.scan((&low, &key::after(low.clone())), false, &mut |_, stored| {
            row = Some(layout::decode_row(stored)?);
            Ok(Break(()))
        })?;
        Ok(row)
    }

    /// Returns a page of a query's results.
    ///
    /// # Errors
    ///
    /// Fails like [`Reader::read`](super::Reader::read).
    pub fn find<T, K>(&self, query: Query<T, K>) -> Result<Page<T>> {
        let Query { plan, decoder, .. } = query;
        let (space, table) = self.schema.find(plan.source)?;
        let mut items = Vec::new();
        let mut sums = Vec::<(Vec<u8>, u64, i128)>::new();
        let mut found = 0;
        let mut last = Vec::new();
        let mut next = None;
        self.scan(&plan, &mut |key, shard, value| {
            // A total has one entry for each shard, and they are adjacent.
            let is_new = found == 0 || key != last;
            if is_new && found == plan.limit {
                next = Some(plan.cursor_after(&last));
                return Ok(Break(()));
            }
            found += usize::from(is_new);
            key.clone_into(&mut last);
            match &decoder {
                Decoder::Row(decode) if space == table => {
                    items.push(decode(layout::entity_of(self.tenant(), key)?, value)?);
                }
                Decoder::Row(decode) => {
                    let start = key.len().checked_sub(layout::decode(value)?);
                    let id = &key[start.ok_or_else(layout::malformed)?..];
                    let row =
                        self.snapshot.get(&layout::key_of(table, self.tenant(), &[id, shard]));
                    let row = row?.ok_or_else(layout::malformed)?;
                    items.push(decode(layout::entity_of(self.tenant(), id)?, &row)?);
                }
                Decoder::Sum(_) => {
                    let part: StoredSum = layout::decode(value)?;
                    match sums.last_mut().filter(|_| !is_new) {
                        Some((_, count, sum)) => {
                            *count = count.checked_add(part.count).ok_or_else(layout::malformed)?;
                            *sum = sum.checked_add(part.sum).ok_or_else(layout::malformed)?;
                        }
                        None => sums.push((part.label.to_vec(), part.count, part.sum)),
                    }
                }
            }
            Ok(Continue(()))
        })?;
        if let Decoder::Sum(decode) = decoder {
            for (label, count, sum) in sums {
                items.push(decode(StoredSum { count, sum, label: &label })?);
            }
        }
        Ok(Page { items, next })
    }

    /// Returns the number of a query's results, regardless of its limit. This takes time in
    /// proportion to that number; a [`Total`](super::Total) does not.
    ///
    /// # Errors
    ///
    /// Fails like [`Reader::read`](super::Reader::read).
    pub fn count<T, K>(&self, query: Query<T, K>) -> Result<u64> {
        let mut count = 0;
        let mut last = Vec::new();
        self.scan(&query.plan, &mut |key, _, _| {
            count += u64::from(count == 0 || key != last);
            key.clone_into(&mut last);
            Ok(Continue(()))
        })?;
        Ok(count)
    }

    /// Returns the named tenants that have rows, in order.
    pub(super) fn tenants(&self) -> Result<Vec<Tenant>> {
        let mut tenants = Vec::new();
        for table in self.schema.tables() {
            let mut previous = None;
            let high = (table + 1).to_be_bytes();
            loop {
                let low = key::after(layout::key_of(table, previous.take().as_deref(), &[]));
                self.snapshot.scan((&low, &high), false, &mut |key, _| {
                    let name = key::take_name(&mut &key[high.len()..]);
                    previous = Some(name.ok_or_else(layout::malformed)?.to_owned());
                    Ok(Break(()))
                })?;
                let Some(tenant) = &previous else { break };
                tenants.push(tenant.clone());
            }
        }
        tenants.sort_unstable();
        tenants.dedup();
        tenants.iter().map(|name| Tenant::new(name).map_err(|_| layout::malformed())).collect()
    }

    fn tenant(&self) -> Option<&str> {
        (!self.tenant.is_default()).then_some(self.tenant.as_str())
    }

    fn scan(&self, plan: &Plan, visit: &mut Visit<'_>) -> Result<()> {
        let start = layout::key_of(self.schema.find(plan.source)?.0, self.tenant(), &[]);
        let (low, high) = plan.bounds(&start)?;
        self.snapshot.scan((&low, &high), plan.is_reversed, &mut |key, value| {
            let rest = key.strip_prefix(&start[..]).and_then(<[u8]>::split_last_chunk::<2>);
            let (key, shard) = rest.ok_or_else(layout::malformed)?;
            visit(key, shard, value)
        })
    }
}

/// Receives a key without its space, tenant and shard, then the shard, and then the value.
type Visit<'a> = dyn FnMut(&[u8], &[u8], &[u8]) -> Result<ControlFlow<()>> + 'a;
