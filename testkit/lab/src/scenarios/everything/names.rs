//! The names of the features, and the pairs that they form.

use std::sync::LazyLock;

use duractor_testkit::__private::named_enum;

named_enum! {
    /// A feature. Their invariants are checked in this order.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    pub(crate) enum Name {
        /// First, because its check completes a promotion.
        Sites = "sites",
        Splits = "splits",
        Tenants = "tenants",
        Clients = "clients",
        Reminders = "reminders",
        Transactions = "transactions",
        Deliveries = "deliveries",
        Activities = "activities",
        Workflows = "workflows",
        Watches = "watches",
        Actors = "actors",
        Locks = "locks",
        Barriers = "barriers",
        Singletons = "singletons",
        Leader = "leader",
        Schedules = "schedules",
        Bootstrap = "bootstrap",
        Postgres = "postgres",
        Queries = "queries",
        ReadModels = "read_models",
        Export = "export",
        Erasure = "erasure",
        Backups = "backups",
        Restores = "restores",
        Encryption = "encryption",
        Tier = "tier",
        Maintenance = "maintenance",
        /// The machines themselves. Every seed has them, so they are in no pair.
        Nodes = "nodes",
        Witness = "witness",
        Brokers = "brokers",
        Requests = "requests",
        Releases = "releases",
    }
    pub(crate) fn name;
    const ALL: &[Self];
}

impl Name {
    /// Returns the features that a seed can turn on.
    pub(crate) fn optional() -> impl Iterator<Item = Self> + Clone {
        Self::ALL.iter().copied().filter(|name| *name != Self::Nodes)
    }

    /// Returns whether one cluster cannot have both features.
    pub(crate) fn excludes(self, other: Self) -> bool {
        // A cluster whose journal is a database has no log to tier and no votes, and is not formed.
        let needs_log = |it| matches!(it, Self::Tier | Self::Witness | Self::Bootstrap);
        (self == Self::Postgres && needs_log(other)) || (other == Self::Postgres && needs_log(self))
    }
}

/// Two features.
#[derive(Debug)]
pub struct Pair {
    pub(crate) features: [Name; 2],
    counter: String,
    cluster_counter: String,
}

impl Pair {
    /// Returns all pairs, ordered by their first feature and then by their second.
    #[must_use]
    pub fn all() -> &'static [Self] {
        static ALL: LazyLock<Vec<Pair>> = LazyLock::new(|| {
            let with_later = |one: Name| {
                Name::optional().filter(move |other| one < *other).map(move |other| Pair {
                    features: [one, other],
                    counter: format!("{}+{}", one.name(), other.name()),
                    cluster_counter: format!("{}+{} in a cluster", one.name(), other.name()),
                })
            };
            Name::optional().flat_map(with_later).collect()
        });
        &ALL
    }

    /// Returns the names of the features.
    #[must_use]
    pub fn names(&self) -> [&'static str; 2] {
        self.features.map(Name::name)
    }

    /// Returns the name under which reports count the seeds in which both acted on one entity.
    #[must_use]
    pub fn counter(&self) -> &str {
        &self.counter
    }

    /// Like [`counter`](Self::counter), for the seeds that begin with several nodes.
    #[must_use]
    pub fn cluster_counter(&self) -> &str {
        &self.cluster_counter
    }

    /// Returns whether one cluster cannot have both features.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.features[0].excludes(self.features[1])
    }
}
