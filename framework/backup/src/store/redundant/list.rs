//! Listing all locations at once.

use std::{collections::BTreeSet, time::Duration};

use futures_util::{
    FutureExt, StreamExt, TryFutureExt, TryStreamExt,
    stream::{self, BoxStream, SelectAll},
};
use parking_lot::{Mutex, MutexGuard};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_128;

use super::{
    Redundant,
    roster::{Answer, GRACE, Locations, Roster, successes, within},
};
use crate::{format::names, store::StoreError};

/// How long a location may take for its next name.
const STALL: Duration = Duration::from_secs(60);

/// A location's next name, or else its error or `None`.
type Item = (usize, Answer<Option<String>>);

/// The names in a directory, from all locations as they arrive.
pub(super) struct Listing {
    items: SelectAll<BoxStream<'static, Item>>,
    /// Whether each location's listing is complete.
    pub(super) ends: Vec<Answer<()>>,
    /// The number of complete listings after which the others must keep up.
    enough: usize,
}

impl Listing {
    pub(super) fn new(
        locations: &Locations,
        roster: &Roster,
        (dir, after): (&str, &str),
        enough: usize,
    ) -> Self {
        let mut items = SelectAll::new();
        for (index, (seat, store)) in roster.seats.iter().zip(&locations.stores).enumerate() {
            let names = match seat.check() {
                Ok(()) => store.list(dir, after),
                Err(error) => stream::iter([Err(error)]).boxed(),
            };
            let next = move |names: Option<BoxStream<'static, Answer<String>>>| async move {
                let mut names = names?;
                let item = within(STALL, names.try_next().boxed()).await;
                let rest = matches!(item, Ok(Some(_))).then_some(names);
                Some(((index, item), rest))
            };
            items.push(stream::unfold(Some(names), next).boxed());
        }
        let ends = vec![Err(StoreError("its listing is too slow".into())); items.len()];
        Self { items, ends, enough }
    }

    /// Returns the next name with its location.
    pub(super) async fn next(&mut self) -> Option<(usize, String)> {
        loop {
            let (index, item) = match successes(&self.ends) >= self.enough {
                true => timeout(GRACE, self.items.next()).await.ok()??,
                false => self.items.next().await?,
            };
            match item {
                Ok(Some(name)) => return Some((index, name)),
                end => self.ends[index] = end.map(drop),
            }
        }
    }
}

/// The newest manifest of the last listing, and a location that has it. If its write was interrupted,
/// no other location may have it.
#[derive(Default)]
pub(super) struct Newest(Mutex<Option<(String, usize)>>);

impl Newest {
    fn lock(&self) -> MutexGuard<'_, Option<(String, usize)>> {
        self.0.lock()
    }

    fn note(&self, name: &str, at: usize) {
        if name.starts_with(names::MANIFESTS) && names::number(name).is_some() {
            let mut newest = self.lock();
            *newest = newest.take().max(Some((name.to_owned(), at)));
        }
    }

    /// Returns the location that listed an object, if that is the newest manifest.
    pub(super) fn holder(&self, name: &str) -> Option<usize> {
        self.lock().as_ref().filter(|(newest, _)| newest == name).map(|(_, at)| *at)
    }
}

/// Returns each name that any location has, once.
pub(super) fn union(
    store: Redundant,
    dir: String,
    after: String,
) -> BoxStream<'static, Answer<String>> {
    let begin = async move {
        let layout = store.layout();
        let roster = store.roster().await?;
        if dir == names::MANIFESTS {
            *store.newest.lock() = None;
        }
        let enough = store.needed(layout.data().max(layout.overlap()));
        let listing = Listing::new(&store.locations, &roster, (&dir, &after), enough);
        Ok(stream::try_unfold((store, listing, BTreeSet::new()), next_new))
    };
    begin.try_flatten_stream().boxed()
}

/// A listing, with the hashes of the names that it has returned.
type Union = (Redundant, Listing, BTreeSet<u128>);

async fn next_new((store, mut listing, mut seen): Union) -> Answer<Option<(String, Union)>> {
    while let Some((at, name)) = listing.next().await {
        if seen.insert(xxh3_128(name.as_bytes())) {
            store.newest.note(&name, at);
            return Ok(Some((name, (store, listing, seen))));
        }
    }
    let needed = store.needed(store.layout().overlap());
    store.locations.require(needed, &listing.ends).map(|()| None)
}
