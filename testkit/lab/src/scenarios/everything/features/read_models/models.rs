//! The application's projections, and what each of them must contain.

use duractor::{
    projection::{FailurePolicy, SinkError},
    query::EventQuery,
};

use crate::scenarios::everything::{
    entities::{Added, Card, Draft, Kept, TAGS, Trimmed, tags_of},
    prelude::*,
};

/// The diary whose poison never succeeds, and must be discarded.
pub(super) const FATAL: usize = 3;
/// The diaries whose poison succeeds once the operator has cured it.
const CURABLE: [usize; 2] = [0, 1];

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Model {
    /// All diaries and drafts, in the database.
    Entries,
    /// The tagged events of two kinds, in the database.
    Tagged,
    /// One kind, in the database, through the `Projection` trait.
    Simple,
    /// Two kinds, in each node's embedded read model.
    Local,
}

/// The event type of the projections.
#[derive(Debug, Clone)]
pub(super) enum Fact {
    Added(Entry),
    Replaced(Vec<Entry>),
}

impl Model {
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Entries => "entries",
            Self::Tagged => "tagged",
            Self::Simple => "simple",
            Self::Local => "local",
        }
    }

    /// Returns its indices in [`KINDS`](entities::KINDS).
    pub(super) fn kinds(self) -> &'static [usize] {
        match self {
            Self::Entries => &[0, 1, 2, 3],
            Self::Tagged => &[0, 1],
            Self::Simple => &[0],
            Self::Local => &[0, 2],
        }
    }

    /// Returns whether it rejects poison, and gets new versions.
    pub(super) fn is_main(self) -> bool {
        matches!(self, Self::Entries | Self::Local)
    }

    pub(super) fn query(self) -> EventQuery<Fact> {
        let added: fn(Added) -> Fact = |event| Fact::Added(event.entry);
        let query = self.kinds().iter().fold(EventQuery::new(), |query, kind| match kind {
            0 => query.kind::<Kept>(added),
            1 => query.kind::<Trimmed>(added),
            2 => query.kind::<Card>(|event| Fact::Replaced(event.into_state())),
            _ => query.kind::<Draft>(added),
        });
        TAGS.iter().filter(|_| self == Self::Tagged).fold(query, |query, (tag, _)| query.tag(*tag))
    }
}

/// The events that the main projections reject.
pub(super) struct Poison {
    pub(super) policy: FailurePolicy,
    /// The writes whose numbers are multiples of this are poison. 0 stands for none.
    every: u64,
    /// The curable poison up to this number succeeds.
    pub(super) cured: AtomicU64,
    /// A diary of which [`Model::Entries`] rejects every event.
    pub(super) diary: Mutex<Option<usize>>,
    /// Whether [`Model::Local`] rejects nothing, because nobody can retry its events on a standby.
    spares_local: bool,
}

impl Poison {
    pub(super) fn draw(run: &Run, rng: &mut Rng) -> Self {
        let policy = match run.plan.chooses("no_parking", 0.2, rng) {
            true => FailurePolicy::Retry,
            false => FailurePolicy::Park { attempts: 1 + rng.below(3) as u32 },
        };
        let every = if run.plan.chooses("poison", 0.4, rng) { [2, 7][rng.index(2)] } else { 0 };
        let (cured, diary) = (AtomicU64::new(u64::MAX), Mutex::default());
        Self { policy, every, cured, diary, spares_local: run.plan.has(Name::Sites) }
    }

    pub(super) fn parks(&self) -> bool {
        self.policy != FailurePolicy::Retry
    }

    /// Returns the number of an entry that is poison for a model, whatever its diary.
    fn number_of(&self, model: Model, entry: Entry) -> Option<u64> {
        let rejects = model.is_main() && !(model == Model::Local && self.spares_local);
        let Entry::Wrote(number) = entry else { return None };
        (rejects && number.is_multiple_of(self.every)).then_some(number)
    }

    fn is_fatal(&self, model: Model, diary: usize, entry: Entry) -> bool {
        diary == FATAL && self.parks() && self.number_of(model, entry).is_some()
    }

    /// Returns whether an entry of a diary must end up in a model.
    pub(super) fn belongs_in(&self, model: Model, diary: usize, entry: Entry) -> bool {
        model.kinds().contains(&entities::kind_of(diary))
            && (model != Model::Tagged || tags_of(entry).next().is_some())
            && !self.is_fatal(model, diary, entry)
    }

    /// Rejects an event if it is poison at present.
    pub(super) fn screen(&self, model: Model, id: &EntityId, fact: &Fact) -> Result<(), SinkError> {
        let (Some(diary), &Fact::Added(entry)) = (entities::diary_of(id), fact) else {
            return Ok(());
        };
        let is_uncured = self.number_of(model, entry) > Some(self.cured.load(Ordering::Relaxed));
        let is_poison = self.is_fatal(model, diary, entry)
            || (is_uncured && CURABLE.contains(&diary))
            || (model == Model::Entries && *self.diary.lock() == Some(diary));
        sometimes!(is_poison, "poison_rejected");
        if is_poison { Err(SinkError::rejected("the event is poison")) } else { Ok(()) }
    }
}
