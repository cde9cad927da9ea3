//! The embedded read model that `commands` projects into.

use duractor_sinks::embedded::Index;

use crate::{entity::Notes, prelude::*};

/// The name of the projection.
const NAME: &str = "bench";

/// The embedded read model's row for one entity.
#[derive(Default, Serialize, Deserialize)]
struct Tally {
    count: u64,
}

const BY_COUNT: Index<Tally, u64> = Index::new("by-count", |tally| tally.count);

/// Adds a projection in which each event changes a row of `model` and its index entry.
pub(crate) fn with_tallies(builder: NodeBuilder, model: &ReadModel) -> NodeBuilder {
    let sink = model.sink(|rows, _| rows.upsert(|tally: &mut Tally| tally.count += 1));
    builder.project(ProjectionSpec::new(NAME, EventQuery::of::<Notes>(), sink.index(BY_COUNT)))
}

/// Returns the number of events that the read model has counted for an entity.
pub(crate) async fn tally(model: &ReadModel, key: usize) -> Result<u64> {
    let row = model.get::<Tally>(Notes::KIND, &key.to_string()).await?;
    Ok(row.map_or(0, |tally| tally.count))
}
