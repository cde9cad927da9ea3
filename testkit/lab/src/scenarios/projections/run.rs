//! What the nodes, the clients and the database share: the plan, the poison and the notes.

use duractor::projection::{FailurePolicy, SinkError};

use super::entities::{Entity, Fact, Kind, has_tag, query};
use crate::scenarios::prelude::*;

/// The key of the entities whose poison events never succeed, and must be discarded.
pub(super) const FATAL_KEY: usize = 0;
/// The key of the entities whose poison events succeed once the operator has cured them.
const CURABLE_KEY: usize = 1;

/// One of the application's projections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Model {
    /// All kinds, in the database.
    Table,
    /// The tagged events of two kinds, in the database.
    Tagged,
    /// One kind, in the database, through the `Projection` trait.
    Simple,
    /// All kinds, in each node's embedded read model.
    Local,
}

impl Model {
    pub(super) const ALL: [Model; 4] = [Model::Table, Model::Tagged, Model::Simple, Model::Local];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Model::Table => "table",
            Model::Tagged => "tagged",
            Model::Simple => "simple",
            Model::Local => "local",
        }
    }

    pub(super) fn kinds(self) -> &'static [Kind] {
        match self {
            Model::Table | Model::Local => &Kind::ALL,
            Model::Tagged => &[Kind::Kept, Kind::Trimmed],
            Model::Simple => &[Kind::Kept],
        }
    }

    pub(super) fn query(self) -> duractor::query::EventQuery<Fact> {
        query(self.kinds(), self == Model::Tagged)
    }

    /// Returns whether it rejects poison events, and gets a second version in an upgrade.
    pub(super) fn is_main(self) -> bool {
        matches!(self, Model::Table | Model::Local)
    }
}

/// The versions of the main projections that a process registers.
pub(super) type Release = &'static [u32];

/// The parameters of a seed.
#[derive(Debug)]
pub(super) struct Plan {
    /// One node is standalone. With more than three, some have no replica of a shard.
    pub(super) nodes: u32,
    /// Whether the last node joins under load, so that replicas move.
    pub(super) joins_late: bool,
    pub(super) shards: u16,
    /// The seed of the shard splits, if there are any.
    pub(super) splits: Option<u64>,
    pub(super) segment_bytes: u64,
    pub(super) snapshot_every: u64,
    pub(super) load_ms: u64,
    /// The probability of a fault in each step.
    pub(super) fault_rate: f64,
    /// The release that a rolling restart installs.
    pub(super) upgrade: Option<Release>,
    pub(super) resets: bool,
    pub(super) on_failure: FailurePolicy,
    /// The multiples of this number are poison. 0 stands for none.
    poison_every: u64,
    /// Whether [`Model::Simple`] stores its position. Otherwise it gets events at least once.
    pub(super) simple_is_exact: bool,
}

impl Plan {
    fn draw(rng: &mut Rng, splits: Option<u64>) -> Self {
        let nodes = [1, 3, 3, 4, 4, 5][rng.index(6)];
        let upgrades: [Option<Release>; 6] =
            [None, None, None, Some(&[1, 2]), Some(&[1, 2]), Some(&[2])];
        Self {
            nodes,
            joins_late: nodes > 3 && rng.chance(0.4),
            shards: 2 + rng.below(2) as u16,
            splits,
            segment_bytes: 16 << (10 + rng.below(3)),
            snapshot_every: 2 + rng.below(4),
            load_ms: 2_500 + rng.below(2_500),
            fault_rate: [0.01, 0.04, 0.08][rng.index(3)],
            upgrade: upgrades[rng.index(6)],
            resets: rng.chance(0.3),
            on_failure: match rng.below(4) {
                0 => FailurePolicy::Retry,
                attempts => FailurePolicy::Park { attempts: attempts as u32 },
            },
            poison_every: [0, 5, 17][rng.index(3)],
            simple_is_exact: rng.chance(0.5),
        }
    }

    pub(super) fn is_poison(&self, entity: Entity, number: u64) -> bool {
        let parks = self.on_failure != FailurePolicy::Retry;
        let has_poison = entity.key == CURABLE_KEY || (entity.key == FATAL_KEY && parks);
        has_poison && entity.is_log() && number.is_multiple_of(self.poison_every)
    }

    /// Returns whether a number must end up in a read model.
    pub(super) fn belongs_in(&self, model: Model, entity: Entity, number: u64) -> bool {
        let is_discarded = entity.key == FATAL_KEY && self.is_poison(entity, number);
        model.kinds().contains(&entity.kind)
            && (model != Model::Tagged || has_tag(number))
            && !(model.is_main() && is_discarded)
    }
}

#[derive(Default)]
pub(super) struct Notes {
    /// The last number that was written. They start at 1.
    pub(super) written: u64,
    /// The curable poison events up to this number succeed.
    pub(super) cured: u64,
    /// The projections that the operator has tried to reset.
    pub(super) reset: BTreeSet<Model>,
    /// The nodes that started with an empty disk after the load had begun.
    pub(super) emptied: BTreeSet<NodeId>,
    pub(super) is_ending: bool,
}

pub(super) struct Run {
    pub(super) plan: Plan,
    pub(super) recorder: Recorder,
    notes: Mutex<Notes>,
}

impl Run {
    pub(super) fn new(rng: &mut Rng, splits: Option<u64>, trace: bool) -> Arc<Self> {
        let recorder = Recorder::new(trace).time_shift(8);
        Arc::new(Self { plan: Plan::draw(rng, splits), recorder, notes: Mutex::default() })
    }

    pub(super) fn notes(&self) -> MutexGuard<'_, Notes> {
        self.notes.lock()
    }

    /// Rejects an event of a main projection if it is poison at present.
    pub(super) fn screen(&self, entity: Entity, fact: &Fact) -> Result<(), SinkError> {
        match *fact {
            Fact::Added(number)
                if self.plan.is_poison(entity, number)
                    && (entity.key == FATAL_KEY || number > self.notes().cured) =>
            {
                self.recorder.fault("poison_event");
                Err(SinkError::rejected(format!("{number} is poison")))
            }
            _ => Ok(()),
        }
    }
}
