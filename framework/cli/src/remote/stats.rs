//! Throughput, latency and metrics.

use std::time::Duration;

use duractor_admin::api::{Latency, NodeStats, PerNode};
use serde_json::json;

use super::Remote;
use crate::{
    client::Route,
    failure::Result,
    output::row,
    text::{bytes, list, optional},
};

/// The time between the two samples from which rates are computed.
const SAMPLE_TIME: Duration = Duration::from_secs(1);

impl Remote<'_> {
    pub(crate) async fn stats(&self) -> Result {
        let route = Route::api("cluster/stats");
        let mut before = Vec::new();
        if !self.out.json {
            before = self.client.get::<PerNode<NodeStats>>(route.clone()).await?.value.nodes;
            tokio::time::sleep(SAMPLE_TIME).await;
        }
        self.show_nodes(route, |out, nodes: &[NodeStats]| {
            let rows = nodes.iter().map(|now| {
                let then = before.iter().find(|it| it.node == now.node);
                let rate = |total: fn(&NodeStats) -> u64| {
                    let added = total(now).checked_sub(total(then?))?;
                    added.saturating_mul(1000).checked_div(now.at_ms.checked_sub(then?.at_ms)?)
                };
                let latency = |percent| {
                    let us = percentile_us(&then?.command_latency, &now.command_latency, percent)?;
                    Some(format!("{} ms", us as f64 / 1000.0))
                };
                let rejected = now.rejected_by_reason.iter().map(|(why, n)| format!("{n} {why}"));
                row![
                    now.node,
                    optional(rate(|it| it.commands_total)),
                    optional(rate(|it| it.rejected_total)),
                    optional(latency(50)),
                    optional(latency(99)),
                    now.entities_active,
                    optional(now.disk_used_bytes.map(bytes)),
                    list(rejected),
                ]
            });
            let header =
                ["NODE", "COMMANDS/S", "REJECTED/S", "P50", "P99", "ENTITIES", "DISK", "REJECTED"];
            out.table(header, rows, "No nodes.");
        })
        .await
    }

    pub(crate) async fn metrics(&self) -> Result {
        let text = self.client.text(Route::root("metrics")).await?;
        self.out.result(&json!({ "text": text }), |_| self.out.lines(&text));
        Ok(())
    }
}

/// Returns the bound of the bucket that has a percentile of the durations between two samples.
fn percentile_us(then: &Latency, now: &Latency, percent: u128) -> Option<u64> {
    let added = || now.counts.iter().zip(&then.counts).map(|(a, b)| a.saturating_sub(*b).into());
    let total = Some(added().sum::<u128>()).filter(|total| *total > 0)?;
    let mut seen = 0;
    let bucket = added().position(|count: u128| {
        seen += count;
        seen * 100 >= total * percent
    })?;
    now.bounds_us.get(bucket).or(now.bounds_us.last()).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_cover_only_the_sampled_interval() {
        let of = |counts: [u64; 4]| -> Latency {
            serde_json::from_value(json!({ "bounds_us": [10, 20, 30], "counts": counts })).unwrap()
        };
        let (then, now) = (of([900, 0, 0, 0]), of([910, 80, 10, 0]));
        assert_eq!([50, 99].map(|it| percentile_us(&then, &now, it)), [Some(20), Some(30)]);
        assert_eq!(percentile_us(&now, &now, 50), None);
    }
}
