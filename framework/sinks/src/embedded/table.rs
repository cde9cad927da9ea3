//! A read model's tables, as operators query them.

use std::{
    ops::ControlFlow::{Break, Continue},
    sync::Arc,
};

use duractor::{
    BoxError, Shape,
    projection::{SinkRows, SinkTable},
    tenant::Tenant,
};
use futures_util::future::BoxFuture;

use super::{
    error::{ReadError, Result},
    key,
    layout::{self, Space, StoredRow},
    snapshot::Snapshot,
    store::{Store, lost},
};

/// The bytes of keys and rows after which a page ends.
const PAGE_BYTES: usize = 512 << 10;

pub(super) struct Table {
    pub(super) store: Arc<Store>,
    pub(super) space: Space,
    /// The type name of the rows.
    pub(super) path: &'static str,
    pub(super) shape: Shape,
}

impl SinkTable for Table {
    fn name(&self) -> &str {
        let without_arguments = self.path.split('<').next().unwrap_or_default();
        without_arguments.rsplit("::").next().unwrap_or_default()
    }

    fn shape(&self) -> &Shape {
        &self.shape
    }

    fn rows(
        &self,
        tenant: Option<Tenant>,
        after: Vec<u8>,
    ) -> BoxFuture<'_, Result<SinkRows, BoxError>> {
        Box::pin(async move {
            if !self.store.is_active() {
                return Err(ReadError::Building { built: 0 }.into());
            }
            let (snapshot, space) = (self.store.state().complete()?, self.space);
            let read = move || page(&snapshot, space, tenant, after);
            Ok(self.store.env.offload(read).await.ok_or_else(lost)??)
        })
    }
}

fn page(snapshot: &Snapshot, space: Space, of: Option<Tenant>, after: Vec<u8>) -> Result<SinkRows> {
    let start = match &of {
        Some(it) => layout::key_of(space, (!it.is_default()).then_some(it.as_str()), &[]),
        None => space.to_be_bytes().to_vec(),
    };
    let low = if after.is_empty() { start.clone() } else { [&after[..], &[0]].concat() };
    let (mut page, mut bytes) = (SinkRows::default(), 0);
    snapshot.scan((&low, &(space + 1).to_be_bytes()), false, &mut |key, value| {
        if !key.starts_with(&start) {
            return Ok(Break(()));
        }
        let mut id = &key[size_of::<Space>()..];
        let tenant = key::take_name(&mut id).ok_or_else(layout::malformed)?;
        let entity = layout::entity_of(Some(tenant).filter(|it| !it.is_empty()), id)?;
        page.rows.push((entity, layout::decode::<StoredRow>(value)?.row.to_vec()));
        bytes += key.len() + value.len();
        page.next = (bytes >= PAGE_BYTES).then(|| key.to_vec());
        Ok(if page.next.is_some() { Break(()) } else { Continue(()) })
    })?;
    Ok(page)
}
