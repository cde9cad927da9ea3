//! Keeping entity keys out of the audit log, from which they could never be erased.

use std::collections::BTreeMap;

use axum::{
    extract::{FromRequestParts, Path, Query},
    http::request::Parts,
};
use duractor::{EntityId, erasure::Erasure};
use serde_json::{Map, Value};

use crate::{access::Scope, audit::Change};

/// Replacing a shorter key in a reason would also replace ordinary words and numbers.
const MIN_KEY_BYTES: usize = 6;

/// Removes the keys and the payloads from the fields of a request's body, and those keys from its
/// reason.
pub(super) fn conceal_fields(fields: &mut Map<String, Value>, reason: &mut String) {
    let mut conceal = |key: &Value| {
        if let Some(key) = key.as_str().filter(|key| key.len() >= MIN_KEY_BYTES) {
            *reason = reason.replace(key, "<key>");
        }
    };
    fields.retain(|_, value| !value.is_null());
    if let Some(key) = fields.get_mut("key") {
        conceal(&std::mem::replace(key, "<key>".into()));
    }
    if let Some(targets) = fields.get_mut("targets") {
        targets.as_array().into_iter().flatten().for_each(|target| conceal(&target["key"]));
        *targets = targets.as_array().map(Vec::len).into();
    }
}

/// Replaces the key in a change to an entity with the id that its erasure has or would have.
pub(super) async fn conceal_key(change: &mut Change, request: &mut Parts) {
    let path = request.uri.path().to_owned();
    let Some((base, rest)) = path.split_once("/entities/") else { return };
    let [kind, _, action] = rest.splitn(3, '/').collect::<Vec<_>>()[..] else { return };
    let entity = entity(request).await;
    let id = entity.as_ref().map_or("-".to_owned(), |it| Erasure::of(it, 1).to_string());
    // The query can name the key too.
    change.action = format!("{} {base}/entities/{kind}/{id}/{action}", request.method);
    if let Some(tenant) = entity.as_ref().and_then(EntityId::tenant) {
        change.action += &format!("?tenant={tenant}");
    }
    if let Some(entity) = entity.filter(|it| it.local_key().len() >= MIN_KEY_BYTES) {
        change.reason = change.reason.replace(entity.local_key(), "<key>");
    }
}

async fn entity(request: &mut Parts) -> Option<EntityId> {
    type Fields = BTreeMap<String, String>;
    let Path(path) = Path::<Fields>::from_request_parts(request, &()).await.ok()?;
    let Query(query) = Query::<Fields>::try_from_uri(&request.uri).ok()?;
    let tenant = request.extensions.get::<Scope>().map(Scope::or_default).unwrap_or_default();
    tenant.entity_id(path.get("kind")?, query.get("key").or(path.get("key"))?).ok()
}
