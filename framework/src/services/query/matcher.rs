//! Finding the filters that a record matches, without looking at the others.

use std::{
    collections::{BTreeMap, BTreeSet},
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
};

use duractor_journal::{
    EventRecord,
    erasure::ERASED,
    follow::{Filter, TenantFilter},
};

/// Numbered filters, indexed by a hash of each combination of kind, tenant, tag and key that they
/// accept. In a combination, `None` accepts anything.
///
/// An event name in [`Filter::always`] counts as one more tag. Except for erasures, such an event
/// must therefore meet the conditions on its entity.
#[derive(Default)]
pub(super) struct Matcher {
    filters: BTreeMap<u64, Filter>,
    /// Each hash, with the number of a filter that has it.
    hashes: BTreeSet<(u64, u64)>,
    /// The lengths of the key prefixes, each with the number of filters that have it.
    prefixes: BTreeMap<usize, usize>,
}

#[derive(Clone, Copy, Hash)]
enum Key<'a> {
    Exact(&'a str),
    Prefix(&'a str),
}

fn hash(kind: Option<&str>, tenant: Option<Option<&str>>, tag: Option<&str>, key: Key<'_>) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one((kind, tenant, tag, key))
}

fn hashes(filter: &Filter) -> Vec<u64> {
    let tenant = match &filter.tenant {
        TenantFilter::All => None,
        TenantFilter::Default => Some(None),
        TenantFilter::Named(name) => Some(Some(name.as_str())),
    };
    let key = filter.entity.as_ref().map(|entity| entity.local_key()).or(filter.key.as_deref());
    let key = key.map_or(Key::Prefix(&filter.key_prefix), Key::Exact);
    let mut hashes = Vec::new();
    for kind in one_of(&filter.kinds) {
        let names = filter.always.iter().map(|name| Some(name.as_str()));
        hashes.extend(one_of(&filter.tags).chain(names).map(|tag| hash(kind, tenant, tag, key)));
    }
    if filter.always.iter().any(|name| name == ERASED) {
        hashes.push(hash(None, None, Some(ERASED), Key::Prefix("")));
    }
    hashes
}

fn one_of(list: &[String]) -> impl Iterator<Item = Option<&str>> {
    list.iter().map(|it| Some(it.as_str())).chain(list.is_empty().then_some(None))
}

impl Matcher {
    pub(super) fn insert(&mut self, number: u64, filter: Filter) {
        self.hashes.extend(hashes(&filter).into_iter().map(|hash| (hash, number)));
        *self.prefixes.entry(filter.key_prefix.len()).or_default() += 1;
        self.filters.insert(number, filter);
    }

    pub(super) fn remove(&mut self, number: u64) {
        let Some(filter) = self.filters.remove(&number) else { return };
        for hash in hashes(&filter) {
            self.hashes.remove(&(hash, number));
        }
        self.prefixes.entry(filter.key_prefix.len()).and_modify(|count| *count -= 1);
        self.prefixes.retain(|_, count| *count > 0);
    }

    /// Adds the numbers of the filters that match a record to `found`.
    pub(super) fn find(&self, record: &EventRecord, found: &mut BTreeSet<u64>) {
        let EventRecord { entity, event, .. } = record;
        let key = entity.local_key();
        let prefixes = self.prefixes.keys().filter(|len| **len > 0);
        let prefixes = prefixes.filter_map(|len| key.get(..*len)).chain([""]).map(Key::Prefix);
        let (kind, tenant) = (Some(entity.kind()), Some(entity.tenant()));
        for key in prefixes.chain([Key::Exact(key)]) {
            let tags = event.tags.iter().map(|tag| Some(tag.as_str()));
            for tag in tags.chain([Some(&*event.name), None]) {
                for (kind, tenant) in [(kind, tenant), (kind, None), (None, tenant), (None, None)] {
                    let hash = hash(kind, tenant, tag, key);
                    let numbers = self.hashes.range((hash, 0)..=(hash, u64::MAX)).map(|it| it.1);
                    found.extend(numbers.filter(|number| self.filters[number].matches(record)));
                }
            }
        }
    }
}
