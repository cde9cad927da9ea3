//! Finding out which locations can be used, and sending requests to all of those.
//!
//! Each location has a mark with the archive's id, its layout and the location's place in the list.
//! A location with another mark, or with backups of its own, is neither read nor changed.
//!
//! One of two mirrors can continue alone, and first says so in its mark. If both have done that,
//! each has a history of its own, and neither is used until an operator has emptied one.

use std::{collections::BTreeMap, future::ready, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::{
    FutureExt, StreamExt, TryStreamExt,
    future::{BoxFuture, Shared, join_all},
    stream::FuturesUnordered,
};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout, timeout_at};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    format::{
        envelope,
        fragment::{Flaw, Fragment, Layout},
        names,
    },
    store::{
        Store, StoreError, StoreFuture,
        objects::{UNUSABLE, is_permanent},
    },
};

/// How long a roster is used before the marks are read again.
pub(super) const MAX_AGE: Duration = Duration::from_secs(10);
/// The least time that a request waits for the remaining locations once it has enough answers.
pub(super) const GRACE: Duration = Duration::from_secs(2);
/// How long reading or writing a mark may take.
const MARK_TIMEOUT: Duration = Duration::from_secs(20);
/// When a read of a mark that hangs is replaced. Each one may occupy a thread.
const PROBE_LIFETIME: Duration = Duration::from_secs(300);

pub(super) type Answer<T> = Result<T, StoreError>;
/// A set of locations, with one bit for each.
pub(super) type Set = u16;
/// Tells whether a request could end with these answers.
pub(super) type Enough<'a, T> = &'a (dyn Fn(&[Answer<T>]) -> bool + Sync);

pub(super) fn set_of<T>(each: &[T], is_in: impl Fn(&T) -> bool) -> Set {
    each.iter().rev().fold(0, |set, it| set << 1 | Set::from(is_in(it)))
}

pub(super) fn successes<T>(answers: &[Answer<T>]) -> usize {
    answers.iter().flatten().count()
}

fn silent() -> StoreError {
    StoreError("it does not respond".into())
}

pub(super) async fn within<T>(limit: Duration, request: StoreFuture<'_, T>) -> Answer<T> {
    timeout(limit, request).await.unwrap_or_else(|_| Err(silent()))
}

/// Decodes a fragment of this layout. Returns `None` if it is damaged.
pub(super) fn decode(layout: Layout, name: &str, stored: &Bytes) -> Answer<Option<Fragment>> {
    match Fragment::decode(name, stored) {
        Ok(fragment) if fragment.layout == layout => Ok(Some(fragment)),
        Ok(Fragment { layout: Layout { locations, parity }, .. }) => Err(StoreError(format!(
            "it was written as one of {locations} locations with parity={parity}; another layout \
             needs empty locations"
        ))),
        Err(Flaw::NewerFormat(format)) => {
            Err(StoreError(format!("{name} has format {format}, which needs a later release")))
        }
        Err(Flaw::Damaged) => Ok(None),
    }
}

#[derive(Clone, PartialEq, Eq)]
pub(super) enum Seat {
    /// The location has the mark of the archive with this id.
    Marked {
        id: u64,
        /// Whether it is a mirror that has received manifests without the other one.
        is_ahead: bool,
    },
    /// It has no intact mark, and can be given one.
    Blank {
        is_damaged: bool,
    },
    /// It has no mark, and may be a share that is not mounted.
    Unmarked,
    /// It has something else.
    Refused(StoreError),
    Down(StoreError),
}

impl Seat {
    pub(super) fn check(&self) -> Answer<()> {
        match self {
            Self::Marked { .. } | Self::Blank { .. } => Ok(()),
            Self::Unmarked => Err(StoreError(
                "it is missing or unmarked; mount it, or if it is new, run `duractor backup init` \
                 with the whole list"
                    .into(),
            )),
            Self::Refused(error) | Self::Down(error) => Err(error.clone()),
        }
    }

    pub(super) fn is_marked(&self) -> bool {
        matches!(self, Self::Marked { .. })
    }

    pub(super) fn is_ahead(&self) -> bool {
        matches!(self, Self::Marked { is_ahead: true, .. })
    }
}

/// The state of each location at one moment.
#[derive(Clone)]
pub(super) struct Roster {
    taken: Instant,
    /// The archive's id, or `None` if all locations are blank.
    pub(super) archive: Option<u64>,
    pub(super) seats: Vec<Seat>,
}

impl Roster {
    pub(super) fn unusable(&self) -> Set {
        set_of(&self.seats, |seat| seat.check().is_err())
    }

    /// Returns the one of two mirrors that is left.
    pub(super) fn survivor(&self) -> Option<usize> {
        match self.seats[..] {
            [Seat::Marked { .. }, Seat::Down(_) | Seat::Unmarked] => Some(0),
            [Seat::Down(_) | Seat::Unmarked, Seat::Marked { .. }] => Some(1),
            _ => None,
        }
    }
}

pub(super) struct Locations {
    pub(super) layout: Layout,
    pub(super) names: Vec<String>,
    pub(super) stores: Vec<Arc<dyn Store>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    roster: Option<Roster>,
    /// The reads of marks that are in progress.
    probes: BTreeMap<usize, Shared<StoreFuture<'static, Seat>>>,
    /// The locations that may have missed requests.
    lapsed: Set,
    /// The mirrors that were ahead when they last responded.
    ahead: Set,
}

/// Returns whether a store has the backups or the tiered history of a single location.
async fn is_single(store: &dyn Store) -> Answer<bool> {
    let mut stored = store.get(names::HEAD).await?;
    if stored.is_none()
        && let Some(name) = store.list("", "").try_next().await?
        && (names::is_claim(&name)
            || ["/files/", "members/", "sites/"].iter().any(|it| name.contains(it)))
    {
        stored = store.get(&name).await?;
    }
    Ok(stored.is_some_and(|it| it.starts_with(envelope::MAGIC)))
}

async fn probe(store: Arc<dyn Store>, layout: Layout, index: usize) -> Answer<Seat> {
    let refused = |reason: String| Seat::Refused(StoreError(reason));
    let Some(stored) = store.get(names::LAYOUT).await? else {
        return Ok(match is_single(&*store).await? {
            true => refused(
                "it has tiered history or backups of its own; a list needs empty locations, which \
                 `duractor backup copy` can fill"
                    .into(),
            ),
            false => Seat::Blank { is_damaged: false },
        });
    };
    Ok(match decode(layout, names::LAYOUT, &stored) {
        Ok(Some(mark)) => match mark.body[..] {
            [place] | [place, 1] if usize::from(place) == index => {
                Seat::Marked { id: mark.write.id, is_ahead: mark.body.len() == 2 }
            }
            [place] | [place, 1] => refused(format!(
                "it was written as location {} of the list, but is now number {}",
                usize::from(place) + 1,
                index + 1
            )),
            _ => Seat::Blank { is_damaged: true },
        },
        Ok(None) => Seat::Blank { is_damaged: true },
        Err(error) => Seat::Refused(error),
    })
}

/// Awaits one request per location. Once the answers are enough, the others get a limited time.
async fn gather<T: Send + 'static>(
    requests: Vec<StoreFuture<'_, T>>,
    is_enough: Enough<'_, T>,
) -> Vec<Answer<T>> {
    let began = Instant::now();
    let mut answers = Vec::new();
    let mut pending = FuturesUnordered::<BoxFuture<'_, _>>::new();
    for (index, request) in requests.into_iter().enumerate() {
        answers.push(Err(silent()));
        pending.push(Box::pin(async move { (index, request.await) }));
    }
    let mut deadline = None;
    loop {
        let next = match deadline {
            Some(deadline) => timeout_at(deadline, pending.next()).await.ok().flatten(),
            None => pending.next().await,
        };
        let Some((index, answer)) = next else { return answers };
        answers[index] = answer;
        if deadline.is_none() && is_enough(&answers) {
            deadline = Some(Instant::now() + GRACE + 3 * began.elapsed());
        }
    }
}

impl Locations {
    pub(super) fn new(layout: Layout, stores: Vec<(String, Arc<dyn Store>)>) -> Self {
        let (names, stores) = stores.into_iter().unzip();
        Self { layout, names, stores, state: Mutex::default() }
    }

    /// Returns a recent roster.
    pub(super) async fn roster(&self) -> Answer<Roster> {
        let known = self.state.lock().roster.clone();
        match known.filter(|it| it.taken.elapsed() < MAX_AGE) {
            Some(roster) => Ok(roster),
            None => self.read_marks().await,
        }
    }

    /// Returns the locations that the last roster leaves out.
    pub(super) fn skipped(&self) -> Set {
        self.state.lock().roster.as_ref().map_or(0, Roster::unusable)
    }

    /// Returns whether a location has been without its mark since its last return was taken.
    pub(super) fn have_lapsed(&self) -> bool {
        self.state.lock().lapsed != 0
    }

    /// Takes a new roster. Fails if too few locations can be used to tell what the archive has.
    pub(super) async fn read_marks(&self) -> Answer<Roster> {
        let roster = self.seat_all().await;
        self.state.lock().lapsed |= set_of(&roster.seats, |seat| !seat.is_marked());
        let usable: Vec<_> = roster.seats.iter().map(Seat::check).collect();
        // The locations that cannot be read may have all that is left of an archive.
        let needed = if roster.archive.is_some() { self.layout.overlap() } else { usable.len() };
        if successes(&usable) >= needed + usize::from(planted!(MirrorsNeedBoth) && needed == 1) {
            self.remember(&roster);
            return Ok(roster);
        }
        let may_return = |seat: &Seat| matches!(seat, Seat::Down(it) if !is_permanent(&it.0));
        let may_pass = roster.seats.iter().any(may_return);
        Err(self.explain(if may_pass { "too few locations respond" } else { UNUSABLE }, &usable))
    }

    pub(super) async fn seat_all(&self) -> Roster {
        let taken = Instant::now();
        let probes = (0..self.stores.len()).map(|index| self.probe(index)).collect();
        let is_enough = |seats: &[Answer<Seat>]| {
            let marked = seats.iter().flatten().filter(|seat| seat.is_marked());
            marked.count() >= self.layout.data().max(self.layout.overlap())
        };
        let answers = gather(probes, &is_enough).await;
        let mut seats: Vec<_> =
            answers.into_iter().map(|it| it.unwrap_or_else(Seat::Down)).collect();
        let mut ids = BTreeMap::<u64, usize>::new();
        for seat in &seats {
            if let Seat::Marked { id, .. } = seat {
                *ids.entry(*id).or_default() += 1;
            }
        }
        let marked: usize = ids.values().sum();
        let archive = ids.into_iter().find(|(_, count)| 2 * count > marked).map(|(id, _)| id);
        let are_apart = seats.iter().all(Seat::is_ahead);
        for (seat, store) in seats.iter_mut().zip(&self.stores) {
            match seat {
                _ if are_apart => {
                    *seat = Seat::Refused(StoreError(
                        "each mirror has continued without the other; empty the one with the older \
                         backups, and run `duractor backup init` with the whole list"
                            .into(),
                    ));
                }
                Seat::Marked { id, .. } if Some(*id) != archive => {
                    *seat = Seat::Refused(StoreError("it belongs to another list".into()));
                }
                Seat::Blank { is_damaged: false } if marked > 0 && store.may_be_unmounted() => {
                    *seat = Seat::Unmarked;
                }
                _ => {}
            }
        }
        Roster { taken, archive, seats }
    }

    /// Reads a location's mark, or continues a read that has not ended.
    fn probe(&self, index: usize) -> StoreFuture<'_, Seat> {
        let start = || {
            let read = probe(self.stores[index].clone(), self.layout, index).boxed();
            within(PROBE_LIFETIME, read).boxed().shared()
        };
        let read = self.state.lock().probes.entry(index).or_insert_with(start).clone();
        Box::pin(async move {
            let seat = timeout(MARK_TIMEOUT, read).await.map_err(|_| silent())?;
            self.state.lock().probes.remove(&index);
            seat
        })
    }

    fn remember(&self, roster: &Roster) {
        let mut state = self.state.lock();
        state.lapsed |= set_of(&roster.seats, |seat| !seat.is_marked());
        let away = set_of(&roster.seats, |seat| matches!(seat, Seat::Down(_) | Seat::Unmarked));
        state.ahead = state.ahead & away | set_of(&roster.seats, Seat::is_ahead);
        state.roster = roster.archive.map(|_| roster.clone());
    }

    /// Records in a mirror that it continues alone, unless it is known to be behind the other.
    pub(super) async fn mark_ahead(&self, roster: &Roster, index: usize) -> Answer<()> {
        if self.state.lock().ahead & !(1 << index) != 0 {
            let usable: Vec<_> = roster.seats.iter().map(Seat::check).collect();
            return Err(self.explain("only the lost mirror has the newest backups", &usable));
        }
        let mut roster = roster.clone();
        self.set_ahead(&mut roster, index, true).await
    }

    /// Records that both mirrors have everything again, unless one may have missed a request.
    pub(super) async fn mark_level(&self, mut roster: Roster) -> Answer<()> {
        for index in 0..self.stores.len() {
            if self.state.lock().lapsed == 0 {
                self.set_ahead(&mut roster, index, false).await?;
            }
        }
        Ok(())
    }

    async fn set_ahead(&self, roster: &mut Roster, index: usize, wanted: bool) -> Answer<()> {
        let Seat::Marked { id, is_ahead } = &mut roster.seats[index] else { return Ok(()) };
        if std::mem::replace(is_ahead, wanted) != wanted {
            let body = [index as u8, 1][..1 + usize::from(wanted)].to_vec();
            let mark = Fragment::whole(self.layout, 0, *id, body.into()).encode(names::LAYOUT);
            let written = within(MARK_TIMEOUT, self.stores[index].put(names::LAYOUT, mark)).await;
            written.inspect_err(|_| self.state.lock().roster = None)?;
            self.remember(roster);
        }
        Ok(())
    }

    /// Returns whether a location has become usable since the last call.
    pub(super) fn take_returns(&self, roster: &Roster) -> bool {
        let mut state = self.state.lock();
        let returned = state.lapsed & set_of(&roster.seats, Seat::is_marked);
        state.lapsed &= !returned;
        returned != 0
    }

    /// Marks the blank locations.
    pub(super) async fn mark(&self, mut roster: Roster) -> Roster {
        // All nodes derive the same id, so they need not agree on one.
        let id = *roster.archive.get_or_insert_with(|| xxh3_64(self.names.join(",").as_bytes()));
        let mut writes = Vec::new();
        for (index, (seat, store)) in roster.seats.iter_mut().zip(&self.stores).enumerate() {
            let Seat::Blank { is_damaged } = *seat else { continue };
            let mark = Fragment::whole(self.layout, 0, id, vec![index as u8].into());
            let mark = mark.encode(names::LAYOUT);
            let write = Box::pin(async move {
                if is_damaged {
                    store.put(names::LAYOUT, mark).await
                } else if store.create(names::LAYOUT, mark.clone()).await?
                    || store.get(names::LAYOUT).await? == Some(mark)
                {
                    Ok(())
                } else {
                    Err(StoreError("it is also another location of this or another list".into()))
                }
            });
            writes.push(async move {
                let written = within(MARK_TIMEOUT, write).await;
                *seat = written.map_or_else(Seat::Down, |()| Seat::Marked { id, is_ahead: false });
            });
        }
        join_all(writes).await;
        self.remember(&roster);
        roster
    }

    /// Returns the request for each location. Those for unusable locations fail at once.
    pub(super) fn requests<'a, T: Send + 'a>(
        &'a self,
        roster: &Roster,
        request: impl Fn(usize, &'a dyn Store) -> StoreFuture<'a, T>,
    ) -> Vec<StoreFuture<'a, T>> {
        let request = |(index, seat): (usize, &Seat)| match seat.check() {
            Ok(()) => request(index, &*self.stores[index]),
            Err(error) => ready(Err(error)).boxed(),
        };
        roster.seats.iter().enumerate().map(request).collect()
    }

    /// Awaits requests. A location that lags far behind is skipped until the next roster.
    pub(super) async fn ask<T: Send + 'static>(
        &self,
        requests: Vec<StoreFuture<'_, T>>,
        is_enough: Enough<'_, T>,
    ) -> Vec<Answer<T>> {
        let answers = gather(requests, is_enough).await;
        let late = set_of(&answers, |answer| answer.as_ref().err() == Some(&silent()));
        let mut state = self.state.lock();
        state.lapsed |= late;
        for (index, seat) in state.roster.iter_mut().flat_map(|it| &mut it.seats).enumerate() {
            if late >> index & 1 == 1 {
                *seat = Seat::Down(silent());
            }
        }
        answers
    }

    /// Returns an error that names the locations that failed. The next request tries them again.
    pub(super) fn explain<T>(&self, what: &str, answers: &[Answer<T>]) -> StoreError {
        self.state.lock().roster = None;
        self.describe(what, answers)
    }

    pub(super) fn describe<T>(&self, what: &str, answers: &[Answer<T>]) -> StoreError {
        let failed = self.names.iter().zip(answers);
        let failed =
            failed.filter_map(|(name, it)| Some(format!("{name}: {}", it.as_ref().err()?)));
        StoreError(format!("{what} ({})", failed.collect::<Vec<_>>().join("; ")))
    }

    /// Fails unless this many locations have answered.
    pub(super) fn require<T>(&self, needed: usize, answers: &[Answer<T>]) -> Answer<()> {
        match successes(answers) >= needed {
            true => Ok(()),
            false => Err(self.explain(&format!("this needs {needed} locations"), answers)),
        }
    }
}
