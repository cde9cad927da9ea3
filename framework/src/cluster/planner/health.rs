//! Health tracking, which finds the members that should not lead for a while: those that few others
//! can reach, and those whose log is slow or out of disk space. Pure, apart from the history that
//! it keeps.
//!
//! An unhealthy node keeps its replicas and votes. It is harmful only as a leader, because every
//! commit waits for it. Its leaderships therefore move to other nodes until it has been free of
//! symptoms for a long time.
//!
//! ```text
//!              symptoms for hold_ms             no symptoms for recover_ms (doubles per relapse)
//!   healthy ───────────────────────► unhealthy: leads nothing ───────────────────────► healthy
//! ```
//!
//! If at least half of the members have symptoms at once, none is marked unhealthy. The cause is
//! then something that they share, or this node's own view, and other leaders would do no better.

use std::collections::BTreeMap;

use duractor_journal::Member;

use super::reachability::seen;
use crate::cluster::model::{
    state::{ClusterState, Phase},
    view::View,
};

/// The thresholds for marking a member unhealthy. Times are in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rules {
    /// The log latency that counts as a symptom. A disk that takes 1 s to sync delays everything,
    /// whereas elections and heartbeats work on a scale of 150 ms.
    pub(crate) delay_ms: u64,
    /// How long symptoms must persist without interruption. Ten times an election, so that problems
    /// that an election resolves are not handled twice.
    pub(crate) hold_ms: u64,
    /// How long a member must be free of symptoms before it may lead again.
    pub(crate) recover_ms: u64,
    /// A relapse within this time doubles the recovery time, up to a factor of 16.
    pub(crate) forget_ms: u64,
}

impl Default for Rules {
    fn default() -> Self {
        Self { delay_ms: 1_000, hold_ms: 5_000, recover_ms: 30_000, forget_ms: 3_600_000 }
    }
}

/// The health history of all members.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    cases: BTreeMap<Member, Case>,
}

#[derive(Debug, Default)]
struct Case {
    /// When a healthy member's symptoms began, or an unhealthy member's symptoms ended.
    turning_ms: Option<u64>,
    sick: Option<String>,
    /// When the member last recovered, and how often it has been unhealthy since its history was
    /// last reset.
    well_ms: Option<u64>,
    times: u32,
}

impl Watch {
    /// Continues from a previous leader's findings: unhealthy members stay so until they complete
    /// their recovery time. Otherwise a new leader of shard 0, which has no history, would return
    /// the leaderships that its predecessor just moved away.
    pub(crate) fn after(sick: BTreeMap<Member, String>) -> Self {
        let case = |why| Case { sick: Some(why), times: 1, ..Case::default() };
        Self { cases: sick.into_iter().map(|(member, why)| (member, case(why))).collect() }
    }

    /// Evaluates all members and returns the unhealthy ones with their reasons. `now_ms` must be
    /// monotonic.
    pub(crate) fn look(
        &mut self,
        state: &ClusterState,
        view: &View,
        rules: Rules,
        now_ms: u64,
    ) -> BTreeMap<Member, String> {
        let joined: Vec<Member> = state.in_phase(&[Phase::Joined]).collect();
        // Skip unreachable members. Other nodes already lead their shards.
        let there = |member: &Member| joined.contains(member) && view.up.contains_key(member);
        self.cases.retain(|member, _| joined.contains(member));
        for (_, case) in self.cases.iter_mut().filter(|(member, _)| !there(member)) {
            case.turning_ms = None;
        }
        let ill: BTreeMap<Member, String> = joined
            .iter()
            .filter(|member| there(member))
            .filter_map(|member| Some((*member, illness(view, *member, rules)?)))
            .collect();
        let few = |sick: usize| 2 * sick < joined.len();
        let all_well = few(ill.len());
        let mut sick = self.cases.values().filter(|case| case.sick.is_some()).count();
        for member in joined.iter().copied().filter(there) {
            let case = self.cases.entry(member).or_default();
            match (case.sick.is_some(), ill.get(&member)) {
                (false, Some(why)) if all_well => {
                    let since = *case.turning_ms.get_or_insert(now_ms);
                    if now_ms - since >= rules.hold_ms && few(sick + 1) {
                        case.falls_sick(why, rules, now_ms);
                        sick += 1;
                    }
                }
                (true, None) => {
                    let since = *case.turning_ms.get_or_insert(now_ms);
                    if now_ms - since >= rules.recover_ms << (case.times - 1).min(4) {
                        (case.sick, case.turning_ms, case.well_ms) = (None, None, Some(now_ms));
                        sick -= 1;
                    }
                }
                (false, _) | (true, Some(_)) => case.turning_ms = None,
            }
        }
        let named = |(member, case): (&Member, &Case)| Some((*member, case.sick.clone()?));
        self.cases.iter().filter_map(named).collect()
    }
}

impl Case {
    fn falls_sick(&mut self, why: &str, rules: Rules, now_ms: u64) {
        let relapse = self.well_ms.is_some_and(|well| now_ms - well < rules.forget_ms);
        self.times = if relapse { self.times + 1 } else { 1 };
        (self.sick, self.turning_ms) = (Some(why.to_owned()), None);
    }
}

/// Returns a member's current symptom, if any.
fn illness(view: &View, member: Member, rules: Rules) -> Option<String> {
    let about = view.about.get(&member);
    if about.is_some_and(|about| about.disk_full) {
        return Some("its disk is full".to_owned());
    }
    let delay_ms = about.map_or(0, |about| about.log_delay_ms);
    if delay_ms >= rules.delay_ms {
        return Some("its log is slow".to_owned());
    }
    let (reach, miss) = seen(view, member);
    // A single broken link does not show which side is at fault.
    (reach.len() < miss.len()).then(|| "few other members can reach it".to_owned())
}

#[cfg(test)]
mod tests {
    use duractor_journal::{Seq, Timestamp};

    use super::*;
    use crate::cluster::model::{event::ClusterEvent, properties::About};

    const RULES: Rules =
        Rules { delay_ms: 1_000, hold_ms: 5_000, recover_ms: 30_000, forget_ms: 3_600_000 };

    fn m(node: u32) -> Member {
        Member::new(node, 1)
    }

    struct Ward {
        state: ClusterState,
        view: View,
        watch: Watch,
        now_ms: u64,
    }

    impl Ward {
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
                view.about.insert(m(node), About { reaches, ..About::of_tests() });
            }
            Self { state, view, watch: Watch::default(), now_ms: 0 }
        }

        /// Advances time by `ms`, evaluating every 200 ms, and returns the members that are then
        /// unhealthy.
        fn after(&mut self, ms: u64) -> Vec<Member> {
            let until = self.now_ms + ms;
            let mut sick = BTreeMap::new();
            while self.now_ms < until {
                self.now_ms += 200;
                sick = self.watch.look(&self.state, &self.view, RULES, self.now_ms);
            }
            sick.into_keys().collect()
        }

        fn slow(&mut self, node: u32, delay_ms: u64) {
            self.view.about.get_mut(&m(node)).expect("the member has reported").log_delay_ms =
                delay_ms;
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
        let mut ward = Ward::of(3);
        assert_eq!(ward.after(60_000), []);
        ward.slow(2, 1_500);
        assert_eq!(ward.after(4_800), [], "a brief slowdown does not justify a transfer");
        assert_eq!(ward.after(600), [m(2)]);
        ward.slow(2, 3);
        assert_eq!(ward.after(29_000), [m(2)], "a brief recovery does not justify a transfer");
        assert_eq!(ward.after(1_600), []);
    }

    /// Cause: a disk that is slow for 6 s and fast for 31 s. Consequence without growing
    /// hysteresis: its leaderships would move away and back every 37 s, forever.
    #[test]
    fn recovery_time_doubles_with_each_relapse() {
        let mut ward = Ward::of(3);
        let mut hand_overs = 0;
        let mut before = false;
        for _ in 0..100 {
            for (delay_ms, ms) in [(2_000, 6_000), (3, 31_000)] {
                ward.slow(2, delay_ms);
                let sick = !ward.after(ms).is_empty();
                hand_overs += usize::from(sick != before);
                before = sick;
            }
        }
        assert_eq!(hand_overs, 3, "unhealthy, healthy, then permanently unhealthy");
        ward.slow(2, 3);
        assert_eq!(ward.after(28_000), [m(2)], "31 s of the recovery time have already passed");
        assert_eq!(ward.after(2_000), [], "the second recovery takes a minute");
    }

    #[test]
    fn brief_symptoms_are_ignored() {
        let mut ward = Ward::of(3);
        for _ in 0..20 {
            ward.slow(2, 2_000);
            assert_eq!(ward.after(4_000), []);
            ward.slow(2, 3);
            assert_eq!(ward.after(200), []);
        }
    }

    #[test]
    fn single_cut_link_marks_no_member_unhealthy() {
        for nodes in [3, 4, 5] {
            let mut ward = Ward::of(nodes);
            ward.cut(1, 2);
            assert_eq!(ward.after(60_000), [], "{nodes} nodes");
        }
    }

    #[test]
    fn poorly_reachable_member_is_unhealthy() {
        let mut ward = Ward::of(5);
        ward.cut(5, 2);
        ward.cut(5, 3);
        assert_eq!(ward.after(60_000), [], "half of the others reach it");
        ward.cut(5, 4);
        assert_eq!(ward.after(6_000), [m(5)]);
    }

    #[test]
    fn new_leader_inherits_unhealthy_members() {
        let mut ward = Ward::of(3);
        ward.watch = Watch::after([(m(2), "its log is slow".to_owned())].into());
        assert_eq!(ward.after(29_000), [m(2)]);
        assert_eq!(ward.after(2_000), []);
    }

    /// For example, if the members share a disk array, no other member would do better.
    #[test]
    fn no_member_is_flagged_if_half_have_symptoms() {
        let mut ward = Ward::of(4);
        ward.slow(1, 2_000);
        ward.slow(2, 2_000);
        assert_eq!(ward.after(60_000), []);
        ward.slow(1, 3);
        assert_eq!(ward.after(6_000), [m(2)]);
        // A member that was flagged alone stays unhealthy when others develop symptoms.
        ward.slow(3, 2_000);
        assert_eq!(ward.after(60_000), [m(2)]);
    }

    #[test]
    fn unreachable_member_is_not_evaluated() {
        let mut ward = Ward::of(3);
        ward.slow(2, 2_000);
        ward.after(4_000);
        let about = ward.view.about.remove(&m(2)).expect("the member has reported");
        ward.view.up.remove(&m(2));
        assert_eq!(ward.after(10_000), []);
        ward.view.up.insert(m(2), 0);
        ward.view.about.insert(m(2), about);
        assert_eq!(ward.after(4_000), [], "symptoms from before the outage do not count");
        assert_eq!(ward.after(2_000), [m(2)]);
    }
}
