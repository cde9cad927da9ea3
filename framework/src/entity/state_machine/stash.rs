//! The stash: the commands that an entity has set aside, in order.

use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    ops::RangeInclusive,
};

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use crate::entity::{
    erased_effect::BoxEnvelope,
    system_state::{Origin, waits::Awaited},
};

/// A command's [rank](crate::entity::erased_effect::ErasedEffect::ranks), and its number.
type Key = (u64, u64);

/// The rank of the command that continues after its lookup. Handlers choose only lower ranks.
pub(super) const LOOKING_UP: u64 = DEFERRED - 1;
/// The rank of the commands that wait for another command's wait or lookup.
pub(crate) const DEFERRED: u64 = (1 << 63) - 1;

/// Returns the rank of the commands that wait for the reply which follows from this work.
pub(super) fn rank_of(awaited: Awaited) -> u64 {
    match awaited {
        Awaited::Call(number) => 2 << 62 | number,
        Awaited::Ask(number) => 3 << 62 | number,
    }
}

/// The stashed commands. Only unstashing visits all of them.
#[derive(Default)]
pub(super) struct Stash {
    commands: BTreeMap<Key, BoxEnvelope>,
    /// The deadlines that have not passed yet, each with the key of its command.
    deadlines: BTreeSet<(Instant, Key)>,
    /// The origins of the commands that have one. Those commands never expire.
    origins: BTreeSet<Origin>,
    next: u64,
    /// The number of commands that are not accepted work.
    pub(super) from_callers: usize,
    /// Whether a lookup has not ended yet.
    pub(super) is_looking_up: bool,
    /// That lookup, until the actor starts it.
    pub(super) lookup: Option<BoxFuture<'static, ()>>,
}

impl Stash {
    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    pub(super) fn len(&self) -> usize {
        self.commands.len()
    }

    pub(super) fn contains(&self, origin: &Origin) -> bool {
        self.origins.contains(origin)
    }

    pub(super) fn push(&mut self, envelope: BoxEnvelope, rank: u64) {
        self.next += 1;
        let key = (rank, self.next);
        self.from_callers += usize::from(!envelope.is_accepted_work());
        self.deadlines.extend(envelope.options().deadline.map(|deadline| (deadline, key)));
        self.origins.extend(envelope.options().origin().cloned());
        self.commands.insert(key, envelope);
    }

    /// Removes and returns a command that has expired, if there is one.
    pub(super) fn pop_expired(&mut self, now: Instant) -> Option<BoxEnvelope> {
        while self.deadlines.first()?.0 <= now {
            let (_, key) = self.deadlines.pop_first()?;
            if self.commands.get(&key)?.options().is_expired(now) {
                return self.remove(key);
            }
        }
        None
    }

    /// Removes and returns the commands with these ranks, in order.
    pub(super) fn take_ranks(&mut self, ranks: &RangeInclusive<u64>) -> VecDeque<BoxEnvelope> {
        std::iter::from_fn(|| self.pop(ranks)).collect()
    }

    /// Removes and returns the first command with one of these ranks.
    pub(super) fn pop(&mut self, ranks: &RangeInclusive<u64>) -> Option<BoxEnvelope> {
        let keys = (*ranks.start(), 0)..=(*ranks.end(), u64::MAX);
        self.remove(*self.commands.range(keys).next()?.0)
    }

    fn remove(&mut self, key: Key) -> Option<BoxEnvelope> {
        let envelope = self.commands.remove(&key)?;
        self.from_callers -= usize::from(!envelope.is_accepted_work());
        if let Some(deadline) = envelope.options().deadline {
            self.deadlines.remove(&(deadline, key));
        }
        if let Some(origin) = envelope.options().origin() {
            self.origins.remove(origin);
        }
        Some(envelope)
    }

    pub(super) fn into_commands(self) -> VecDeque<BoxEnvelope> {
        self.commands.into_values().collect()
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, sync::Arc, time::Duration};

    use bytes::Bytes;
    use duractor_journal::{EntityId, Limits, Seq, Timestamp};

    use super::*;
    use crate::{
        codec::CodecError,
        entity::{
            context::Context,
            erased::{DynEntity, DynState, erase, erase_state},
            erased_effect::{Envelope, ErasedEffect, Options, Sent, Source},
            error::AskError,
            state_machine::{Rules, StateMachine, tests::Sum},
        },
    };

    thread_local!(static VISITS: Cell<usize> = const { Cell::new(0) });

    /// A command that stashes itself, and counts how often its options are read.
    struct Waiter(Options);

    impl Envelope for Waiter {
        fn name(&self) -> &'static str {
            "waiter"
        }

        fn options(&self) -> &Options {
            VISITS.set(VISITS.get() + 1);
            &self.0
        }

        fn handle(&mut self, _: &dyn DynEntity, _: &dyn DynState, _: &Context) -> ErasedEffect {
            ErasedEffect { stash: true, ..ErasedEffect::default() }
        }

        fn encode_reply(&self) -> Result<Bytes, CodecError> {
            Ok(Bytes::new())
        }

        fn send(self: Box<Self>) -> Option<Sent> {
            None
        }

        fn settle(&mut self, _: &dyn DynState) {}
        fn recall(&mut self, _: &[u8]) {}
        fn repeat(&mut self, _: Option<Bytes>) {}
        fn reject(&mut self, _: AskError) {}
    }

    #[test]
    fn cost_of_a_command_does_not_follow_the_size_of_the_stash() {
        let visits = |size: u32| {
            let mut rules = Rules::new(erase(Arc::new(Sum)), Limits::default());
            rules.settings.stash = size as usize;
            let (id, state) = (EntityId::new("sum", "one").unwrap(), erase_state::<Sum>(0));
            let mut core = StateMachine::new(id.clone(), state, Seq::ZERO, Default::default());
            let start = Instant::now();
            let at = |n: u32| start + Duration::from_secs(n.into());
            let mut send = |deadline, origin: Option<_>| {
                let source = origin.map_or(Source::Ask, Source::Durable);
                let waiter = Waiter(Options { deadline, ..source.into() });
                core.command(&rules, Timestamp(7), Box::new(waiter));
            };
            (1..=size).rev().for_each(|n| send(Some(at(n)), None));
            VISITS.set(0);
            // The stash is full for a caller, but not for a delivery.
            send(None, None);
            let since = Timestamp(7);
            let delivery = Origin::Delivery { from: id, number: 1, since, wants_reply: false };
            send(None, Some(Box::new(delivery.clone())));
            assert!(core.is_stashed(&delivery));
            assert_eq!([0, 1].map(|n| core.take_expired(at(n)).len()), [0, 1]);
            assert_eq!(core.take_stash().len(), size as usize);
            VISITS.get()
        };
        let (small, large) = (visits(50), visits(500));
        assert!(large <= 2 * small, "{small}, {large}");
    }
}
