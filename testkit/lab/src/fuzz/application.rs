//! Fuzz targets for an application's own types and files.

use std::collections::BTreeMap;

use duractor::{
    Event, Payload, Upcast,
    config::{Loader, Version},
    fuzzing::events,
};

/// Fuzzes node configuration. The input is TOML, optionally followed by a `---` line and
/// environment variables as `NAME=value`.
pub(super) fn configuration(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else { return };
    if let Ok(version) = text.parse::<Version>() {
        assert_eq!(version.to_string().parse(), Ok(version));
    }
    let (toml, variables) = text.split_once("\n---\n").unwrap_or((text, ""));
    let variables = variables.lines().filter_map(|line| line.split_once('='));
    match Loader::new().text("node.toml", toml).variables(variables).load() {
        Ok(config) => assert!(!config.explain().is_empty()),
        Err(error) => assert!(!error.problems.is_empty() && !error.to_string().is_empty()),
    }
}

/// Fuzzes the decoding of a stored application event of any version. The first byte selects the
/// event and the second the version.
pub(super) fn stored_event(data: &[u8]) {
    events::<OrderEvent>(data);
}

/// Events that use every kind of schema evolution.
#[derive(Debug, Clone, PartialEq, Event)]
#[event(retired(name = "PaidInTwo", 1 = PaidInTwo))]
#[event(retired(name = "Viewed", 1 = Viewed))]
enum OrderEvent {
    #[event(version = 3, upcast(1 = PlacedV1, 2 = PlacedV2))]
    Placed {
        customer: String,
        total_cents: u64,
        items: Vec<(String, u32)>,
    },
    #[event(version = 2)]
    Paid {
        cents: u64,
        #[event(since = 2, default = "ann".into())]
        by: String,
    },
    Noted(BTreeMap<String, Vec<Option<i64>>>, char),
}

#[derive(Payload)]
struct PlacedV1 {
    customer: String,
    euros: u32,
}

impl Upcast for PlacedV1 {
    type Next = PlacedV2;

    fn upcast(self) -> impl IntoIterator<Item = PlacedV2> {
        [PlacedV2 { customer: self.customer, total_cents: u64::from(self.euros) * 100 }]
    }
}

#[derive(Payload)]
struct PlacedV2 {
    customer: String,
    total_cents: u64,
}

impl Upcast for PlacedV2 {
    type Next = OrderEvent;

    fn upcast(self) -> impl IntoIterator<Item = OrderEvent> {
        let Self { customer, total_cents } = self;
        [OrderEvent::Placed { customer, total_cents, items: Vec::new() }]
    }
}

#[derive(Payload)]
struct PaidInTwo(u64, u64);

impl Upcast for PaidInTwo {
    type Next = OrderEvent;

    fn upcast(self) -> impl IntoIterator<Item = OrderEvent> {
        [self.0, self.1].map(|cents| OrderEvent::Paid { cents, by: String::new() })
    }
}

#[derive(Payload)]
struct Viewed {}

impl Upcast for Viewed {
    type Next = OrderEvent;

    fn upcast(self) -> impl IntoIterator<Item = OrderEvent> {
        []
    }
}
