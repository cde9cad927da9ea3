//! Health tracking, which finds the members that should not lead for a while: those that few others
//! can reach, those whose log is slow or out of disk space, those whose tasks run late, and those
//! behind a slow link. Pure, apart from the history that it keeps.
//!
//! An unhealthy node keeps its replicas and votes. It is harmful only as a leader, because every
//! commit waits for it. Its leaderships therefore move to other nodes until it has been free of
//! symptoms for a long time.
//!
//! ```text
//!              symptoms for HOLD_MS             no symptoms for RECOVER_MS (doubles per relapse)
//!   healthy ───────────────────────► unhealthy: leads nothing ───────────────────────► healthy
//! ```
//!
//! If at least half of the members have symptoms at once, none is marked unhealthy. The cause is
//! then something that they share, or this node's own view, and other leaders would do no better.

use std::collections::{BTreeMap, BTreeSet};

use duractor_journal::Member;

use super::reachability::seen;
use crate::cluster::model::{
    state::{ClusterState, Phase},
    view::View,
};

/// The log latency that counts as a symptom. A disk that takes 1 s to sync delays everything,
/// whereas elections and heartbeats work on a scale of 150 ms.
const DELAY_MS: u64 = 1_000;
/// A lower latency is a symptom from this value on, if it is also [`SLOWER`] times the others'.
const RELATIVE_DELAY_MS: u64 = 30;
/// The same for the mean delay of a member's tasks.
const RELATIVE_TASK_DELAY_MS: u64 = 15;
const SLOWER: u64 = 8;
/// How long symptoms must persist without interruption. Ten times an election, so that problems
/// that an election resolves are not handled twice.
const HOLD_MS: u64 = 5_000;
/// How long a member must be free of symptoms before it may lead again.
const RECOVER_MS: u64 = 30_000;
/// A relapse within this time doubles the recovery time, up to a factor of 16.
const FORGET_MS: u64 = 3_600_000;
/// The end of the reason for a slow link. Members exchange reasons only as text.
pub(crate) const SLOW_LINK: &str = "is too slow for replication";

/// The members' recent measurements that the [`View`] lacks.
#[derive(Debug, Default)]
pub(crate) struct Measurements {
    /// How late each member's tasks run.
    pub(crate) task_delays_ms: BTreeMap<Member, u64>,
    /// The peers to which each member's link cannot keep up with replication.
    pub(crate) slow_links: BTreeMap<Member, BTreeSet<Member>>,
}

/// The health history of all members.
#[derive(Debug, Default)]
pub(crate) struct HealthTracker {
    entries: BTreeMap<Member, HealthRecord>,
}

#[derive(Debug, Default)]
struct HealthRecord {
    /// When a healthy member's symptoms began, or an unhealthy member's symptoms ended.
    transition_ms: Option<u64>,
    unhealthy: Option<String>,
    /// When the member last recovered, and how often it has been unhealthy since its history was
    /// last reset.
    recovered_ms: Option<u64>,
    times: u32,
}

impl HealthTracker {
    /// Continues from a previous leader's findings: unhealthy members stay so until they complete
    /// their recovery time. Otherwise a new leader of shard 0, which has no history, would return
    /// the leaderships that its predecessor just moved away.
    pub(crate) fn after(unhealthy: BTreeMap<Member, String>) -> Self {
        let entry =
            |cause| HealthRecord { unhealthy: Some(cause), times: 1, ..HealthRecord::default() };
        Self {
            entries: unhealthy.into_iter().map(|(member, cause)| (member, entry(cause))).collect(),
        }
    }

    /// Evaluates all members and returns the unhealthy ones with their reasons. `now_ms` must be
    /// monotonic.
    pub(crate) fn look(
        &mut self,
        state: &ClusterState,
        view: &View,
        measured: &Measurements,
        now_ms: u64,
    ) -> BTreeMap<Member, String> {
        let joined: Vec<Member> = state.in_phase(&[Phase::Joined]).collect();
        // Skip unreachable members. Other nodes already lead their shards.
        let is_up = |member: &Member| joined.contains(member) && view.up.contains_key(member);
        self.entries.retain(|member, _| joined.contains(member));
        for (_, entry) in self.entries.iter_mut().filter(|(member, _)| !is_up(member)) {
            entry.transition_ms = None;
        }
        let symptomatic: BTreeMap<Member, String> = joined
            .iter()
            .filter(|member| is_up(member))
            .filter_map(|member| Some((*member, symptom(view, measured, *member)?)))
            .collect();
        let few = |unhealthy: usize| 2 * unhealthy < joined.len();
        let is_minority = few(symptomatic.len());
        let mut unhealthy = self.entries.values().filter(|entry| entry.unhealthy.is_some()).count();
        for member in joined.iter().copied().filter(is_up) {
            let entry = self.entries.entry(member).or_default();
            match (entry.unhealthy.is_some(), symptomatic.get(&member)) {
                (false, Some(cause)) if is_minority => {
                    let since = *entry.transition_ms.get_or_insert(now_ms);
                    if now_ms - since >= HOLD_MS && few(unhealthy + 1) {
                        entry.mark_unhealthy(cause, now_ms);
                        unhealthy += 1;
                    }
                }
                (true, None) => {
                    let since = *entry.transition_ms.get_or_insert(now_ms);
                    if now_ms - since >= RECOVER_MS << (entry.times - 1).min(4) {
                        (entry.unhealthy, entry.transition_ms, entry.recovered_ms) =
                            (None, None, Some(now_ms));
                        unhealthy -= 1;
                    }
                }
                (false, _) | (true, Some(_)) => entry.transition_ms = None,
            }
        }
        let named =
            |(member, entry): (&Member, &HealthRecord)| Some((*member, entry.unhealthy.clone()?));
        self.entries.iter().filter_map(named).collect()
    }
}

impl HealthRecord {
    fn mark_unhealthy(&mut self, cause: &str, now_ms: u64) {
        let relapse = self.recovered_ms.is_some_and(|recovered| now_ms - recovered < FORGET_MS);
        self.times = if relapse { self.times + 1 } else { 1 };
        (self.unhealthy, self.transition_ms) = (Some(cause.to_owned()), None);
    }
}

/// Returns a member's current symptom, if any.
fn symptom(view: &View, measured: &Measurements, member: Member) -> Option<String> {
    let Measurements { task_delays_ms, slow_links } = measured;
    let about = view.about.get(&member);
    if about.is_some_and(|about| about.disk_full) {
        return Some("its disk is full".to_owned());
    }
    let delay_ms = |it| view.about.get(&it).map(|about| about.log_delay_ms);
    if delay_ms(member) >= Some(DELAY_MS) || is_slowest(view, member, RELATIVE_DELAY_MS, delay_ms) {
        return Some("its log is slow".to_owned());
    }
    if is_slowest(view, member, RELATIVE_TASK_DELAY_MS, |it| task_delays_ms.get(&it).copied()) {
        return Some("its tasks run late".to_owned());
    }
    if let Some((from, _)) = slow_links.iter().find(|(_, slow)| slow.contains(&member)) {
        return Some(format!("its link from node {} {SLOW_LINK}", from.node));
    }
    let (reach, miss) = seen(view, member);
    // A single broken link does not show which side is at fault.
    (reach.len() < miss.len()).then(|| "few other members can reach it".to_owned())
}

/// Returns whether a member's delay is at least `least_ms`, and much longer than those of most other
/// members that are up.
fn is_slowest(
    view: &View,
    member: Member,
    least_ms: u64,
    delay_ms: impl Fn(Member) -> Option<u64>,
) -> bool {
    let Some(own) = delay_ms(member).filter(|ms| *ms >= least_ms) else { return false };
    let others = view.up.keys().copied().filter(|it| *it != member).filter_map(delay_ms);
    let (faster, similar): (Vec<_>, Vec<_>) =
        others.partition(|ms| ms.saturating_mul(SLOWER) <= own);
    // The others need a quorum without it, or it delays their commits just as much.
    faster.len() > similar.len() + 1
}

#[cfg(test)]
mod tests {
    use duractor_journal::{Seq, Timestamp};

    use super::*;
    use crate::cluster::model::{event::ClusterEvent, properties::MemberReport};

    fn m(node: u32) -> Member {
        Member::new(node, 1)
    }

    struct Fixture {
        state: ClusterState,
        measured: Measurements,
        view: View,
        tracker: HealthTracker,
        now_ms: u64,
    }

    impl Fixture {
        /// Creates members that all reach each other and have fast logs.
        fn of(nodes: u32) -> Self {
            let mut state = ClusterState::default();
            let mut record = |event: ClusterEvent| {
                let revision = state.revision + 1;
                state.apply(&event, Seq(revision), Timestamp(0));
            };
            let text = String::new;
            record(ClusterEvent::Formed {
                cluster_id: 1,
                name: "c".into(),
                shards: 4,
                replication: 3,
                member: m(1),
                address: text(),
                reason: text(),
            });
            for member in (2..=nodes).map(m) {
                let (address, reason) = (text(), text());
                record(ClusterEvent::Joining { member, address, token: 1, reason: reason.clone() });
                record(ClusterEvent::Joined { member, reason });
            }
            let mut view = View::default();
            for node in 1..=nodes {
                let reaches = (1..=nodes).filter(|other| *other != node).map(m).collect();
                view.up.insert(m(node), 1_000);
                view.about.insert(m(node), MemberReport { reaches, ..MemberReport::for_tests() });
            }
            Self {
                state,
                measured: Measurements::default(),
                view,
                tracker: HealthTracker::default(),
                now_ms: 0,
            }
        }

        /// Advances time by `ms`, evaluating every 200 ms, and returns the members that are then
        /// unhealthy.
        fn after(&mut self, ms: u64) -> Vec<Member> {
            let until = self.now_ms + ms;
            let mut unhealthy = BTreeMap::new();
            while self.now_ms < until {
                self.now_ms += 200;
                unhealthy = self.tracker.look(&self.state, &self.view, &self.measured, self.now_ms);
            }
            unhealthy.into_keys().collect()
        }

        fn slow(&mut self, node: u32, delay_ms: u64) {
            self.view.about.get_mut(&m(node)).unwrap().log_delay_ms = delay_ms;
        }

        /// Cuts the link between two members.
        fn cut(&mut self, one: u32, other: u32) {
            for (a, b) in [(one, other), (other, one)] {
                let about = self.view.about.get_mut(&m(a)).expect("the member has reported");
                about.reaches.retain(|peer| *peer != m(b));
            }
        }
    }

    #[test]
    fn slow_log_is_flagged_and_cleared_with_hysteresis() {
        let mut fixture = Fixture::of(3);
        assert_eq!(fixture.after(60_000), []);
        fixture.slow(2, 1_500);
        assert_eq!(fixture.after(4_800), [], "a brief slowdown does not justify a transfer");
        assert_eq!(fixture.after(600), [m(2)]);
        fixture.slow(2, 3);
        assert_eq!(fixture.after(29_000), [m(2)], "a brief recovery does not justify a transfer");
        assert_eq!(fixture.after(1_600), []);
    }

    #[test]
    fn log_is_slow_if_it_is_much_slower_than_the_others() {
        let flagged = |delays: &[u64]| {
            let mut fixture = Fixture::of(delays.len() as u32);
            (1..).zip(delays).for_each(|(node, delay_ms)| fixture.slow(node, *delay_ms));
            fixture.after(6_000)
        };
        assert_eq!(flagged(&[2, 100, 5]), [m(2)]);
        assert_eq!(flagged(&[2, 100, 5, 200, 1]), [m(2), m(4)]);
        assert_eq!(flagged(&[0, 20, 0]), [], "it is fast enough");
        assert_eq!(flagged(&[40, 100, 30]), [], "all disks are slow");
        assert_eq!(flagged(&[2, 100, 50]), [], "every quorum has a slow disk");
    }

    #[test]
    fn tasks_are_late_if_they_are_much_later_than_the_others() {
        let flagged = |task_delays_ms: [u64; 3]| {
            let task_delays_ms = (1..).map(m).zip(task_delays_ms).collect();
            let measured = Measurements { task_delays_ms, ..Measurements::default() };
            Fixture { measured, ..Fixture::of(3) }.after(6_000)
        };
        assert_eq!(flagged([1, 25, 3]), [m(2)]);
        assert_eq!(flagged([0, 10, 0]), [], "it is fast enough");
        assert_eq!(flagged([10, 60, 12]), [], "all nodes are busy");
    }

    /// A disk that alternates between 6 s slow and 31 s fast must not move its leaderships away and
    /// back forever.
    #[test]
    fn recovery_time_doubles_with_each_relapse() {
        let mut fixture = Fixture::of(3);
        let mut transitions = 0;
        let mut before = false;
        for _ in 0..100 {
            for (delay_ms, ms) in [(2_000, 6_000), (3, 31_000)] {
                fixture.slow(2, delay_ms);
                let unhealthy = !fixture.after(ms).is_empty();
                transitions += usize::from(unhealthy != before);
                before = unhealthy;
            }
        }
        assert_eq!(transitions, 3, "unhealthy, healthy, then permanently unhealthy");
        fixture.slow(2, 3);
        assert_eq!(fixture.after(28_000), [m(2)], "31 s of the recovery time have already passed");
        assert_eq!(fixture.after(2_000), [], "the second recovery takes a minute");
    }

    #[test]
    fn brief_symptoms_are_ignored() {
        let mut fixture = Fixture::of(3);
        for _ in 0..20 {
            fixture.slow(2, 2_000);
            assert_eq!(fixture.after(4_000), []);
            fixture.slow(2, 3);
            assert_eq!(fixture.after(200), []);
        }
    }

    #[test]
    fn single_cut_link_marks_no_member_unhealthy() {
        for nodes in [3, 4, 5] {
            let mut fixture = Fixture::of(nodes);
            fixture.cut(1, 2);
            assert_eq!(fixture.after(60_000), [], "{nodes} nodes");
        }
    }

    #[test]
    fn poorly_reachable_member_is_unhealthy() {
        let mut fixture = Fixture::of(5);
        fixture.cut(5, 2);
        fixture.cut(5, 3);
        assert_eq!(fixture.after(60_000), [], "half of the others reach it");
        fixture.cut(5, 4);
        assert_eq!(fixture.after(6_000), [m(5)]);
    }

    #[test]
    fn new_leader_inherits_unhealthy_members() {
        let mut fixture = Fixture::of(3);
        fixture.tracker = HealthTracker::after([(m(2), "its log is slow".to_owned())].into());
        assert_eq!(fixture.after(29_000), [m(2)]);
        assert_eq!(fixture.after(2_000), []);
    }

    /// For example, if the members share a disk array, no other member would do better.
    #[test]
    fn no_member_is_flagged_if_half_have_symptoms() {
        let mut fixture = Fixture::of(4);
        fixture.slow(1, 2_000);
        fixture.slow(2, 2_000);
        assert_eq!(fixture.after(60_000), []);
        fixture.slow(1, 3);
        assert_eq!(fixture.after(6_000), [m(2)]);
        // A member that was flagged alone stays unhealthy when others develop symptoms.
        fixture.slow(3, 2_000);
        assert_eq!(fixture.after(60_000), [m(2)]);
    }

    #[test]
    fn unreachable_member_is_not_evaluated() {
        let mut fixture = Fixture::of(3);
        fixture.slow(2, 2_000);
        fixture.after(4_000);
        let about = fixture.view.about.remove(&m(2)).expect("the member has reported");
        fixture.view.up.remove(&m(2));
        assert_eq!(fixture.after(10_000), []);
        fixture.view.up.insert(m(2), 0);
        fixture.view.about.insert(m(2), about);
        assert_eq!(fixture.after(4_000), [], "symptoms from before the outage do not count");
        assert_eq!(fixture.after(2_000), [m(2)]);
    }
}
