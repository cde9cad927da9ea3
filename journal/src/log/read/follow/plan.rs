//! A filter as lookups in the event index. The result may include batches that do not match, but
//! never omits one that does.

use crate::{
    error::JournalError,
    follow::{Filter, TenantFilter},
    id::EntityId,
    log::{
        format::label::Label,
        segment::event_index::{Hit, Keys, Postings, label_keys, time_key},
    },
};

/// One condition of a filter.
enum Condition {
    /// The event has one of these labels.
    Any(Vec<Keys>),
    /// Like `Any`, for labels of which an event has at most one.
    OneOf(Vec<Keys>),
    Time(Keys),
}

impl Condition {
    fn keys(&self) -> &[Keys] {
        match self {
            Condition::Any(keys) | Condition::OneOf(keys) => keys,
            Condition::Time(keys) => std::slice::from_ref(keys),
        }
    }

    /// Returns whether all or none of a block's events meet the condition, if that is known without
    /// reading many postings.
    fn decides(&self, block: &dyn Postings) -> Result<Option<bool>, JournalError> {
        Ok(match self {
            Condition::Any(_) => None,
            Condition::OneOf(keys) => (count(keys, block)? == block.events()).then_some(true),
            Condition::Time(keys) => {
                let (least, greatest) = block.times().into_inner();
                let is_outside = greatest < *keys.start() || least > *keys.end();
                let is_inside = keys.contains(&least) && keys.contains(&greatest);
                (is_outside || is_inside).then_some(is_inside)
            }
        })
    }
}

/// The lookups for one filter.
pub(super) struct Plan {
    /// The conditions that must all hold, with those that usually exclude the most first.
    conditions: Vec<Condition>,
    /// The event names that match regardless.
    always: Vec<Keys>,
}

impl Plan {
    pub(super) fn new(filter: &Filter) -> Self {
        let mut conditions = Vec::new();
        if filter.since.is_some() || filter.until.is_some() {
            let since = filter.since.map_or(0, |time| time.0);
            let last = filter.until.map_or(u64::MAX, |time| time.0.saturating_sub(1));
            conditions.push(Condition::Time(time_key(since)..=time_key(last)));
        }
        let entity = filter.entity.as_ref();
        if let Some(key) = entity.map(EntityId::local_key).or(filter.key.as_deref()) {
            conditions.push(Condition::Any(keys([Label::key(key.as_bytes())])));
        }
        if !filter.tags.is_empty() {
            let labels = filter.tags.iter().map(|tag| Label::tag(tag.as_bytes()));
            conditions.push(Condition::Any(keys(labels)));
        }
        let tenant = match &filter.tenant {
            TenantFilter::Named(tenant) => Some(tenant.as_str()),
            TenantFilter::All | TenantFilter::Default => entity.and_then(EntityId::tenant),
        };
        if let Some(tenant) = tenant {
            conditions.push(Condition::OneOf(keys([Label::tenant(tenant.as_bytes())])));
        }
        if let Some(entity) = entity {
            conditions.push(Condition::OneOf(keys([Label::kind(entity.kind().as_bytes())])));
        } else if !filter.kinds.is_empty() {
            let labels = filter.kinds.iter().map(|kind| Label::kind(kind.as_bytes()));
            conditions.push(Condition::OneOf(keys(labels)));
        }
        let names = filter.always.iter().map(|name| Label::name(name.as_bytes()));
        Self { conditions, always: keys(names) }
    }

    /// Returns whether the index can exclude any batch.
    pub(super) fn uses_index(&self) -> bool {
        !self.conditions.is_empty()
    }

    /// Returns the batches of a block that may match, in order, or `None` if all may.
    pub(super) fn select(&self, block: &dyn Postings) -> Result<Option<Vec<Hit>>, JournalError> {
        let mut selected: Option<Vec<Hit>> = None;
        for condition in &self.conditions {
            let hits = match condition.decides(block)? {
                Some(true) => continue,
                Some(false) => Vec::new(),
                None => union(Vec::new(), condition.keys(), block)?,
            };
            let hits = match selected.take() {
                Some(before) => intersection(before, &hits),
                None => hits,
            };
            if selected.insert(hits).is_empty() {
                break;
            }
        }
        selected.map(|hits| union(hits, &self.always, block)).transpose()
    }

    /// Returns an upper bound on the number of a block's matching events, from a few pages. It is
    /// exact if one condition alone excludes events.
    pub(super) fn bound(&self, block: &dyn Postings) -> Result<u64, JournalError> {
        let mut events = block.events();
        for condition in &self.conditions {
            events = events.min(count(condition.keys(), block)?);
        }
        Ok(block.events().min(events.saturating_add(count(&self.always, block)?)))
    }
}

fn keys(labels: impl IntoIterator<Item = Label>) -> Vec<Keys> {
    let mut labels: Vec<_> = labels.into_iter().collect();
    labels.sort_unstable();
    labels.dedup();
    labels.into_iter().map(label_keys).collect()
}

fn count(keys: &[Keys], block: &dyn Postings) -> Result<u64, JournalError> {
    keys.iter().try_fold(0_u64, |sum, keys| Ok(sum.saturating_add(block.count(keys)?)))
}

/// Adds the batches that have any of these keys to `hits`.
fn union(
    mut hits: Vec<Hit>,
    keys: &[Keys],
    block: &dyn Postings,
) -> Result<Vec<Hit>, JournalError> {
    for keys in keys {
        block.find(keys, &mut hits)?;
    }
    hits.sort_by_key(|hit| hit.batch);
    hits.dedup_by(|next, kept| {
        if next.batch == kept.batch {
            kept.events = kept.events.saturating_add(next.events);
        }
        next.batch == kept.batch
    });
    Ok(hits)
}

fn intersection(mut hits: Vec<Hit>, others: &[Hit]) -> Vec<Hit> {
    let mut others = others.iter().peekable();
    hits.retain_mut(|hit| {
        while others.next_if(|other| other.batch < hit.batch).is_some() {}
        let same = others.next_if(|other| other.batch == hit.batch);
        hit.events = same.map_or(0, |other| other.events.min(hit.events));
        same.is_some()
    });
    hits
}
