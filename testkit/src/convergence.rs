//! Checking that the state of a multi-site entity does not depend on the order of concurrent events.

use std::{collections::BTreeMap, fmt::Debug};

use duractor::{
    EventSourced, Timestamp,
    site::internal::{Clock, Replica, Stamp},
};

/// The most orders that are tried.
const MAX_ORDERS: u64 = 1_000_000;

/// Events that several sites write to one entity, to be applied in every order that a site could
/// receive them in.
///
/// # Examples
///
/// ```
/// # use duractor::prelude::*;
/// use duractor_testkit::convergence::Convergence;
///
/// #[derive(Debug, Event)]
/// enum Changed {
///     #[event(name = "added")]
///     Added { amount: i64 },
///     #[event(name = "doubled")]
///     Doubled,
/// }
/// # #[derive(Command)]
/// # #[command(reply = ())]
/// # struct Nothing;
/// # impl Handle<Nothing> for Score {
/// #     fn handle(&self, _: &i64, _: Nothing, _: &Context) -> Effect<Self, ()> { Effect::reply(()) }
/// # }
///
/// struct Score;
///
/// impl EventSourced for Score {
/// #   const KIND: &'static str = "score";
/// #   type State = i64;
/// #   type Event = Changed;
/// #   type Commands = (Nothing,);
///     fn apply(score: &mut i64, event: &Changed) {
///         match event {
///             Changed::Added { amount } => *score += amount,
///             Changed::Doubled => *score *= 2,
///         }
///     }
/// }
///
/// let added = || Convergence::<Score>::new().write("east", Changed::Added { amount: 1 });
/// assert_eq!(added().write("west", Changed::Added { amount: 2 }).check(), Ok(3));
/// assert_eq!(added().sync("east", "west").write("west", Changed::Doubled).check(), Ok(2));
/// assert!(added().write("west", Changed::Doubled).check().is_err());
/// ```
#[must_use]
pub struct Convergence<E: EventSourced> {
    sites: BTreeMap<String, (u64, Clock)>,
    events: Vec<(Stamp, E::Event)>,
}

/// The reason why a [`Convergence`] check failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ConvergenceError {
    /// Two orders give different states.
    #[error("the sites can diverge:\n  {first}\n  {second}")]
    Diverges {
        /// An order, and its state.
        first: String,
        /// Another order, and its state.
        second: String,
    },
    /// The events have too many orders to try.
    #[error("the events have more than {MAX_ORDERS} orders; use fewer concurrent events")]
    TooManyOrders,
}

impl<E: EventSourced> Default for Convergence<E> {
    fn default() -> Self {
        Self { sites: BTreeMap::new(), events: Vec::new() }
    }
}

impl<E: EventSourced<State: PartialEq + Debug, Event: Debug>> Convergence<E> {
    /// Starts without events.
    pub fn new() -> Self {
        Self::default()
    }

    fn site(&mut self, name: &str) -> &mut (u64, Clock) {
        let id = self.sites.len() as u64;
        self.sites.entry(name.to_owned()).or_insert((id, Clock::default()))
    }

    /// Adds an event that a site writes. It is concurrent with the events that the site has not
    /// [received](Self::sync), and has a later time than all earlier ones.
    pub fn write(mut self, site: &str, event: E::Event) -> Self {
        let now = Timestamp(self.events.len() as u64 + 1);
        let (id, clock) = self.site(site);
        let stamp = clock.next(Replica { site: site.to_owned(), id: *id }, now);
        clock.advance(stamp.clone());
        self.events.push((stamp, event));
        self
    }

    /// Gives the site `to` every event that `from` has.
    pub fn sync(mut self, from: &str, to: &str) -> Self {
        let (known, mut clock) = (self.site(from).1.clone(), self.site(to).1.clone());
        for (stamp, _) in self.events.iter().filter(|(stamp, _)| known.has(stamp)) {
            clock.advance(stamp.clone());
        }
        self.site(to).1 = clock;
        self
    }

    /// Applies the events in every causal order, and returns the state that all of them give.
    ///
    /// # Errors
    ///
    /// Fails if two orders give different states, or if there are more than a million orders.
    pub fn check(&self) -> Result<E::State, ConvergenceError> {
        let written: Vec<_> = (0..self.events.len()).collect();
        let (expected, mut tried) = (self.state_after(&written), 0);
        let mut prefixes = vec![(Vec::new(), Clock::default())];
        while let Some((order, clock)) = prefixes.pop() {
            for (n, (stamp, _)) in self.events.iter().enumerate() {
                if !clock.has(stamp) && clock.has_causes(stamp) {
                    let mut clock = clock.clone();
                    clock.advance(stamp.clone());
                    prefixes.push(([&order[..], &[n]].concat(), clock));
                }
            }
            if order.len() < written.len() {
                continue;
            }
            if self.state_after(&order) != expected {
                let (first, second) = (self.describe(&written), self.describe(&order));
                return Err(ConvergenceError::Diverges { first, second });
            }
            tried += 1;
            if tried > MAX_ORDERS {
                return Err(ConvergenceError::TooManyOrders);
            }
        }
        Ok(expected)
    }

    fn state_after(&self, order: &[usize]) -> E::State {
        let (mut state, mut clock) = (E::State::default(), Clock::default());
        for (stamp, event) in order.iter().map(|n| &self.events[*n]) {
            E::apply_from(&mut state, event, &clock.advance(stamp.clone()));
        }
        state
    }

    fn describe(&self, order: &[usize]) -> String {
        let events = order.iter().map(|n| &self.events[*n]);
        let events: Vec<_> =
            events.map(|(stamp, it)| format!("{it:?} from {}", stamp.replica.site)).collect();
        format!("{} gives {:?}", events.join(", "), self.state_after(order))
    }
}
