//! Events that the leader of shard 0 records automatically: members that have joined, left, become
//! absent or changed. Pure.

use duractor_journal::{Member, ShardId};

use crate::cluster::model::{
    event::ClusterEvent,
    properties::{DrainMode, MemberReport},
    state::{ClusterState, Phase},
    view::View,
};

/// Returns the events to record now, omitting any that some member would not understand.
/// `has_mirrors` means that a member may join without a replica of shard 0.
pub(crate) fn auto_events(
    state: &ClusterState,
    view: &View,
    has_mirrors: bool,
) -> Vec<ClusterEvent> {
    // A node starts once it has joined, and must know the other members' levels by then.
    let mut events = described(state, view);
    events.extend(members(state, view, has_mirrors));
    events.extend(absent(state, view));
    events
}

/// Returns events for the members that have finished joining or leaving.
fn members(state: &ClusterState, view: &View, has_mirrors: bool) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    let system = view.groups.get(&ShardId(0));
    for member in state.in_phase(&[Phase::Joining]) {
        let ready = system.is_some_and(|group| match group.has(member) {
            true => group.is_caught_up(member),
            // A mirror gets all earlier events at once.
            false => has_mirrors && view.about.get(&member).is_some_and(|about| about.revision > 0),
        });
        if ready && view.up.contains_key(&member) {
            let reason = "caught up with the cluster state".to_owned();
            events.push(ClusterEvent::Joined { member, reason });
        }
    }
    let all_known = (0..state.shards).all(|shard| view.groups.contains_key(&ShardId(shard)));
    for member in state.in_phase(&[Phase::Leaving, Phase::Removing]) {
        // A step that is already running may be giving it a replica.
        let gets_nothing = !view.receiving.contains(&member);
        if all_known
            && gets_nothing
            && view.groups.values().all(|group| !group.depends_on(member, state))
        {
            let reason = "no group depends on it any more".to_owned();
            events.push(ClusterEvent::Removed { member, reason });
        }
    }
    events
}

/// Returns events for the members whose properties changed, for example after a restart with new
/// settings.
fn described(state: &ClusterState, view: &View) -> Vec<ClusterEvent> {
    let differs = state.current().filter_map(|(member, known)| {
        let about = view.about.get(member)?;
        let same = known.properties == about.properties && known.level == about.level;
        (!same).then(|| (*member, about.clone()))
    });
    differs.map(|(member, about)| description(member, about)).collect()
}

/// Builds the event that records a member's reported properties.
pub(crate) fn description(member: Member, about: MemberReport) -> ClusterEvent {
    let properties = about.properties;
    ClusterEvent::Described {
        member,
        roles: properties.roles.into_iter().collect(),
        zone: properties.zone,
        rack: properties.rack,
        version: properties.version,
        weight: properties.weight,
        level: about.level,
        reason: "reported by the node".to_owned(),
    }
}

/// Returns events for the members that have been unreachable long enough to be replaced, and for
/// those that have returned. A member is replaced only if enough others remain, because fewer
/// replicas would gain nothing.
fn absent(state: &ClusterState, view: &View) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    for member in state.placed() {
        let is_absent =
            state.members.get(&member).is_some_and(|known| known.absent_since_ms.is_some());
        let up_ms = view.up.get(&member);
        if is_absent && up_ms.is_some_and(|ms| *ms >= view.settle_ms) {
            let reason = "reachable again".to_owned();
            events.push(ClusterEvent::Returned { member, reason });
        }
        let down_ms = view.down.get(&member).copied().filter(|_| up_ms.is_none());
        let overdue = down_ms.is_some_and(|ms| ms >= view.replace_after_ms);
        // Mark one at a time, so that each decision sees the result of the previous one.
        if overdue && !is_absent && events.is_empty() && can_be_replaced(state, view, member) {
            let reason = format!("unreachable for {} s", down_ms.unwrap_or(0) / 1_000);
            events.push(ClusterEvent::Absent { member, reason });
        }
    }
    events
}

fn can_be_replaced(state: &ClusterState, view: &View, member: Member) -> bool {
    let others = state.in_phase(&[Phase::Joined]).filter(|other| view.up.contains_key(other));
    let others: Vec<Member> = others.collect();
    // A new leader of shard 0 does not yet know which members the others can reach.
    let all_reported = others.iter().all(|other| view.about.contains_key(other));
    let fit = others.into_iter().filter(|other| state.keeps(*other)).count();
    let in_maintenance = state.drained(member) == Some(DrainMode::Leaderships);
    all_reported
        && state.held_back().is_none()
        && !in_maintenance
        && fit >= usize::from(state.replication)
}
