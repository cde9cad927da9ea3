//! The metrics of the projections on a node.

use duractor_journal::ShardId;

use crate::runtime::{
    metrics::{collect::Collected, names, series::Value},
    node_context::NodeContext,
    readers::Report,
};

pub(super) fn collect(out: &mut Collected, shared: &NodeContext) {
    let readers = &shared.observed.readers;
    let workers = shared.projection_workers();
    let controls = readers.controls().unwrap_or_default();
    let now = shared.env.clock.now();
    for reader in readers.all() {
        let own = || workers.iter().filter(|it| std::ptr::eq(it.0, reader)).map(|it| it.1);
        let current = |figure: &dyn Fn(&Report) -> u64| -> Vec<u64> {
            own().map(|shard| readers.read(reader, shard, figure)).collect()
        };
        let sum = |figure: &dyn Fn(&Report) -> u64| current(figure).iter().sum::<u64>();
        // Counters include the shards that have moved away.
        let total = |figure: fn(&Report) -> u64| -> u64 {
            (0..shared.journal.shards()).map(|n| readers.read(reader, ShardId(n), figure)).sum()
        };
        let ages = current(&|it| it.lag.oldest.map_or(0, |at| now.0.saturating_sub(at.0)));
        let lag = ages.into_iter().max().unwrap_or(0) as f64 / 1000.0;
        out.with("projection", reader.name, |out| {
            out.with("version", reader.version, |out| {
                out.add(names::PROJECTION_LAG, Value::Gauge(lag));
                out.gauge(names::PROJECTION_LAG_EVENTS, sum(&|it| it.lag.events));
                out.counter(names::PROJECTION_APPLIED, total(|it| it.applied));
                out.counter(names::PROJECTION_FAILURES, total(|it| it.failures));
                out.gauge(names::PROJECTION_FAILING, sum(&|it| it.error.is_some().into()));
                out.gauge(names::PROJECTION_PARKED, sum(&|it| it.parked));
                let paused = controls.switches(reader.name, reader.version).paused;
                out.gauge(names::PROJECTION_PAUSED, paused);
                out.gauge(names::PROJECTION_ACTIVE, readers.active(reader.name) == reader.version);
            });
        });
    }
}
