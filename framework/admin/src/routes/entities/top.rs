//! The route that ranks entities, commands, kinds and tenants by their recent commands.

use std::{collections::HashMap, mem::discriminant};

use duractor::{monitoring::RecentCommands, tenant::Tenant};

use crate::{
    api::{Subject, Top, TopRow},
    routes::prelude::*,
};

const DEFAULT_LIMIT: usize = 5;
/// The length of each ranking that a node reports, and so the highest limit.
const MAX_LIMIT: usize = 50;

pub(super) fn register(registry: &mut Registry) {
    registry.add(Access::Viewer, routes!(top));
    registry.query::<Rank>();
}

#[derive(Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
struct TopParams {
    /// The length of each ranking. Defaults to 5.
    #[param(minimum = 1, maximum = 50)]
    limit: Option<usize>,
}

/// Returns the entities, commands, kinds and tenants that are busiest, slowest or failing now.
#[utoipa::path(get, path = "/api/v1/cluster/top", tag = "cluster", params(TopParams),
    responses((status = OK, description = "The rankings", body = Top)))]
async fn top(
    State(context): State<Shared>,
    Query(TopParams { limit }): Query<TopParams>,
) -> ApiResult<Top> {
    let limit = limit.unwrap_or(DEFAULT_LIMIT);
    if !(1..=MAX_LIMIT).contains(&limit) {
        let why = format!("limit={limit}: expected 1 to {MAX_LIMIT}");
        return Err(ErrorCode::InvalidRequest.because(why));
    }
    let PerNode { nodes, unreachable } = context.ask(None, Rank {}).await?;
    let commands_per_s = nodes.iter().map(|it| it.commands_per_s).sum();
    let rows = rank(nodes.into_iter().flat_map(|it| it.rows).collect(), limit);
    Ok(Json(Top { commands_per_s, rows, unreachable }))
}

#[derive(Clone, Serialize, Deserialize)]
struct Rank {}

impl Answer for Rank {
    const NAME: &'static str = "duractor.admin.top";
    type Reply = Top;

    async fn answer(self, _: Shared, node: Node) -> Top {
        let RecentCommands { period, commands, .. } = node.recent_commands();
        let rate = |count: u64| count as f64 / period.as_secs_f64().max(1.0);
        let mut rows = Vec::new();
        for it in &commands {
            let kind = || it.entity.kind().to_owned();
            let command =
                it.command.map(|name| Subject::Command { kind: kind(), name: name.into() });
            let subjects = [
                Subject::Entity(super::name(&it.entity)),
                Subject::Kind(kind()),
                Subject::Tenant(Tenant::of(&it.entity).to_string()),
            ];
            let latency_us = it.latency.as_micros() as u64;
            rows.extend(subjects.into_iter().chain(command).map(|subject| TopRow {
                subject,
                per_s: rate(it.weight),
                failed_per_s: it.failure.map_or(0.0, |_| rate(it.weight)),
                failure: it.failure.map(str::to_owned),
                mean_us: latency_us,
                max_us: latency_us,
            }));
        }
        let commands_per_s = rate(commands.iter().map(|it| it.weight).sum());
        Top { commands_per_s, rows: rank(rows, MAX_LIMIT), unreachable: Vec::new() }
    }
}

/// Adds up the rows of each subject, and keeps those that are among the first `limit` of their type
/// by rate, latency or failures.
fn rank(rows: Vec<TopRow>, limit: usize) -> Vec<TopRow> {
    // Each sum comes with its rate times its mean latency.
    let mut sums = Vec::<(TopRow, f64)>::new();
    let mut places = HashMap::new();
    for row in rows {
        let time = row.per_s * row.mean_us as f64;
        let place = *places.entry(row.subject.clone()).or_insert(sums.len());
        let Some((sum, total)) = sums.get_mut(place) else {
            sums.push((row, time));
            continue;
        };
        *total += time;
        sum.per_s += row.per_s;
        sum.failed_per_s += row.failed_per_s;
        sum.failure = row.failure.or(sum.failure.take());
        sum.mean_us = (*total / sum.per_s).round() as u64;
        sum.max_us = sum.max_us.max(row.max_us);
    }
    let mut rows: Vec<_> = sums.into_iter().map(|(row, _)| (row, false)).collect();
    let orders: [fn(&TopRow) -> f64; 3] =
        [|it| it.failed_per_s, |it| it.mean_us as f64, |it| it.per_s];
    for order in orders {
        rows.sort_by(|(a, _), (b, _)| order(b).total_cmp(&order(a)));
        let mut counts = HashMap::new();
        for (row, is_kept) in rows.iter_mut().filter(|(row, _)| order(row) > 0.0) {
            let count = counts.entry(discriminant(&row.subject)).or_insert(0);
            *count += 1;
            *is_kept |= *count <= limit;
        }
    }
    rows.into_iter().filter_map(|(row, is_kept)| is_kept.then_some(row)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranking_adds_up_the_nodes_and_keeps_the_first_by_each_order() {
        let row = |name: &str, per_s, failed_per_s, mean_us| TopRow {
            subject: Subject::Kind(name.into()),
            per_s,
            failed_per_s,
            failure: None,
            mean_us,
            max_us: mean_us,
        };
        let rows = [
            row("ordinary", 35.0, 0.0, 50),
            row("slow", 1.0, 0.0, 900),
            row("busy", 30.0, 0.0, 10),
            row("failing", 2.0, 2.0, 0),
            row("busy", 10.0, 0.0, 50),
        ];
        let busy = TopRow { max_us: 50, ..row("busy", 40.0, 0.0, 20) };
        assert_eq!(rank(rows.to_vec(), 1), [busy, rows[3].clone(), rows[1].clone()]);
    }
}
