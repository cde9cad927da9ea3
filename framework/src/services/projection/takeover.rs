//! Making a version of a projection the one that readers see. The worker of shard 0 does this.
//!
//! A version that has caught up first *announces* its takeover, and from then on `wait_for` includes
//! it. It is activated once it has also reached every write that was awaited before that.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use duractor_journal::{Position, ShardId};
use futures_util::future::try_join_all;
use tokio::time::sleep;

use super::{
    controls::{Order, control},
    monitor::gather,
    owner,
    plan::Plan,
    sink::Worker,
    wire::Gather,
};
use crate::{
    cluster::Cluster,
    entity::erased_effect::BoxError,
    runtime::{
        node_context::NodeContext,
        readers::{Reader, Report},
    },
};

/// How often a new version checks whether it can take over.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often one that lacks deleted events checks.
const INCOMPLETE_INTERVAL: Duration = Duration::from_secs(10);

/// Waits until this version should be activated, which may be never.
pub(super) async fn due(
    shared: &Arc<NodeContext>,
    cluster: Option<&Cluster>,
    plan: &Plan,
    in_sink: Option<u32>,
) {
    let readers = &shared.observed.readers;
    let reader = &plan.reader;
    let versions = readers.versions(reader.name);
    let active = readers.active(reader.name);
    let version = reader.version;
    let is_oldest = versions.first().is_some_and(|it| it.version == version);
    let is_newest = versions.last().is_some_and(|it| it.version == version);
    let shown = in_sink.unwrap_or(active);
    // The takeover of a version that was removed again must be withdrawn.
    let withdraws = active == version && shown != 0 && has_rival(shared, reader);
    if active == version && in_sink == Some(version) && !withdraws {
        return std::future::pending().await;
    }
    // Nothing is gained by waiting if readers see this version already, or nothing at all.
    let is_immediate = !withdraws
        && (shown == version || (shown == 0 && (active == version || (active == 0 && is_oldest))));
    if !is_immediate && !is_newest {
        return std::future::pending().await;
    }
    if is_immediate || planted!(TakeoverTooEarly) {
        return;
    }
    // A version that is no longer registered would only become more and more stale.
    let needs_every_event = !plan.allows_missed_events
        && shown != version
        && versions.iter().any(|it| it.version == shown);
    let mut announced = None;
    let mut ends: Option<Vec<Position>> = None;
    loop {
        match (caught_up(shared, cluster, reader).await, announced, &ends) {
            (None, ..) => {}
            (Some(reports), ..)
                if needs_every_event && reports.iter().any(|it| it.is_incomplete) =>
            {
                sleep(INCOMPLETE_INTERVAL).await;
            }
            (Some(_), None, _) => announced = announce(shared, cluster, reader).await,
            (Some(reports), Some(revision), None) => {
                if reports.iter().all(|report| report.revision >= revision) {
                    ends = ends_of(shared).await;
                }
            }
            (Some(reports), Some(_), Some(ends)) => {
                if reports.iter().zip(ends).all(|(report, end)| report.reached >= *end) {
                    return;
                }
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Returns whether this is the node's newest version, and another one has announced a takeover.
fn has_rival(shared: &NodeContext, reader: &Reader) -> bool {
    let readers = &shared.observed.readers;
    readers.versions(reader.name).iter().all(|it| it.version <= reader.version)
        && readers.announced(reader.name).iter().any(|version| *version != reader.version)
}

/// Announces the takeover. Returns the revision of the controls that the workers must obey.
async fn announce(
    shared: &Arc<NodeContext>,
    cluster: Option<&Cluster>,
    reader: &Reader,
) -> Option<u64> {
    if reader.is_local {
        shared.observed.readers.announce_takeover(reader.name, reader.version);
        return Some(0);
    }
    let order = Order::Announce { name: reader.name.to_owned(), version: reader.version };
    let controls = control(shared, vec![order]).await.ok()?;
    let revision = controls.revision;
    gather(shared, cluster, Gather { controls: Some(controls), ..Gather::default() }).await;
    Some(revision)
}

/// Returns each shard's report, if all of them have caught up and every member that answers has
/// this version as its newest. Any member may become a shard's owner.
async fn caught_up(
    shared: &Arc<NodeContext>,
    cluster: Option<&Cluster>,
    reader: &Reader,
) -> Option<Vec<Report>> {
    // There is no need to ask the other members while this worker is behind.
    let readers = &shared.observed.readers;
    readers.read(reader, ShardId(0), |report| report.is_caught_up).then_some(())?;
    let mut newest = BTreeMap::<ShardId, Report>::new();
    let answers = gather(shared, cluster.filter(|_| !reader.is_local), Gather::default()).await;
    for answer in answers.into_iter().filter_map(|it| it.1) {
        let versions = answer.versions.iter().filter(|it| it.0 == reader.name).map(|it| it.1);
        if versions.max().is_some_and(|version| version != reader.version) {
            return None;
        }
        for (name, version, shard, report) in answer.reports {
            let is_newer = newest.get(&shard).is_none_or(|known| known.token < report.token);
            if (&*name, version) == (reader.name, reader.version) && is_newer {
                newest.insert(shard, report);
            }
        }
    }
    let report = |shard| newest.remove(&ShardId(shard)).filter(|it| it.is_caught_up);
    (0..shared.journal.shards()).map(report).collect()
}

async fn ends_of(shared: &Arc<NodeContext>) -> Option<Vec<Position>> {
    let ends = (0..shared.journal.shards()).map(|shard| owner::end(shared, ShardId(shard)));
    Some(try_join_all(ends).await.ok()?.into_iter().map(|(end, _)| end).collect())
}

/// Switches readers to this version, and makes the older versions stop.
pub(super) async fn activate(
    shared: &Arc<NodeContext>,
    cluster: Option<&Cluster>,
    plan: &Plan,
    worker: &Worker,
) -> Result<(), BoxError> {
    let readers = &shared.observed.readers;
    let Reader { name, version, is_local, .. } = &plan.reader;
    let has_successor = readers.versions(name).iter().any(|it| it.version > *version);
    if readers.is_retired(&plan.reader)
        || (has_successor && plan.sink.active_version(worker).await? > Some(*version))
    {
        return Ok(());
    }
    plan.sink.activate(worker).await?;
    let previous = readers.active(name);
    if previous == *version && !has_rival(shared, &plan.reader) {
        return Ok(());
    }
    if *is_local {
        readers.set_active_here(name, *version, false);
    } else {
        let order = Order::Activate { name: (*name).to_owned(), version: *version };
        let controls = Some(control(shared, vec![order]).await?);
        gather(shared, cluster, Gather { controls, ..Gather::default() }).await;
    }
    if previous > 0 && previous != *version {
        tracing::info!(
            projection = name,
            version,
            previous,
            "a new version of a projection took over"
        );
    }
    Ok(())
}
