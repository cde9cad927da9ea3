//! The world outside of a cluster: another system that is called, and may fail; what outlives the nodes.

use std::{
    fmt,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use tokio::time::sleep;

use super::world::World;
use crate::simulator::rng::Rng;

impl World {
    /// Something of which there is one in each run, whoever asks for it first: the application has it at each start
    /// of each node, and so does the test. Clones of one value, as of an [`Endpoint`] or an `Arc`.
    ///
    /// ```
    /// use duractor::NodeBuilder;
    /// use duractor_testkit::sim::{Endpoint, Sim, Unreliable, World};
    ///
    /// fn mailer(world: &World) -> Endpoint<String, ()> {
    ///     world.shared("mailer", || Endpoint::new(world, Unreliable::default(), |_| ()))
    /// }
    ///
    /// fn app(node: NodeBuilder, world: &World) -> NodeBuilder {
    ///     let mailer = mailer(world);
    ///     node.singleton("greeter", move |_| {
    ///         let mailer = mailer.clone();
    ///         async move { Ok(mailer.call("hello".to_owned()).await?) }
    ///     })
    /// }
    ///
    /// let outcome = Sim::new(app).run(7, async |world: World| {
    ///     world.advance(std::time::Duration::from_secs(1)).await;
    ///     assert!(!mailer(&world).received().is_empty());
    /// });
    /// outcome.passed();
    /// ```
    ///
    /// # Panics
    /// If there is something of this name and another type.
    pub fn shared<T: Clone + Send + 'static>(&self, name: &str, make: impl FnOnce() -> T) -> T {
        let found = self.inner.shared().get(name).map(|found| found.downcast_ref::<T>().cloned());
        match found {
            Some(Some(value)) => value,
            Some(None) => panic!("what is shared as {name:?} is of another type"),
            None => {
                let value = make();
                self.inner.shared().insert(name.to_owned(), Box::new(value.clone()));
                value
            }
        }
    }
}

/// How long a caller waits for an answer that is lost.
const PATIENCE: Duration = Duration::from_millis(100);

/// How often calls of an [`Endpoint`] go wrong; none does unless set.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Unreliable {
    /// This part of the calls fails before it reaches the other system.
    pub refused: f64,
    /// This part of the calls is carried out, and its answer is lost: callers give up after a tenth of a
    /// second more.
    pub lost: f64,
    /// This part of the calls is carried out twice.
    pub doubled: f64,
    /// A question takes up to so long, and so does its answer. One that nothing slows takes a millisecond:
    /// time passes also where a caller tries again at once.
    pub slow: Duration,
}

/// Another system, as an HTTP service or a queue: it has a handler for calls, remembers what it was asked,
/// and is as [`Unreliable`] as it is told to be. Cheap to clone; it outlives the nodes.
///
/// ```
/// use duractor_testkit::sim::{Endpoint, Sim, Unreliable, World};
///
/// let sim = Sim::new(|node, _: &World| node);
/// sim.run(7, async |world: World| {
///     let faults = Unreliable { lost: 0.5, ..Unreliable::default() };
///     let mailer = Endpoint::new(&world, faults, |mail: &String| mail.len());
///     while mailer.call("hello".to_owned()).await.is_err() {}
///     assert!(mailer.received().len() >= 1, "at least once");
/// })
/// .passed();
/// ```
pub struct Endpoint<Q, A> {
    inner: Arc<Other<Q, A>>,
}

struct Other<Q, A> {
    faults: Unreliable,
    state: Mutex<State<Q>>,
    handle: Box<dyn Fn(&Q) -> A + Send + Sync>,
}

struct State<Q> {
    rng: Rng,
    received: Vec<Q>,
    down: bool,
}

impl<Q, A> Clone for Endpoint<Q, A> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

/// A call came to nothing, as far as its caller knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallFailed {
    /// It did not reach the other system.
    Refused,
    /// It may have been carried out.
    TimedOut,
}

impl fmt::Display for CallFailed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            CallFailed::Refused => "the other system refused the call",
            CallFailed::TimedOut => "the other system did not answer",
        })
    }
}

impl std::error::Error for CallFailed {}

impl<Q: Clone + Send + 'static, A: Send + 'static> Endpoint<Q, A> {
    /// Another system that answers so.
    pub fn new(
        world: &World,
        faults: Unreliable,
        handle: impl Fn(&Q) -> A + Send + Sync + 'static,
    ) -> Self {
        Self::drawing(world.rng(), faults, handle)
    }

    /// As [`new`](Self::new) without a world: for an [`EntityTestKit`](crate::EntityTestKit), or a test on
    /// real processes, each of which has its own. The seed says which calls go wrong.
    pub fn seeded(
        seed: u64,
        faults: Unreliable,
        handle: impl Fn(&Q) -> A + Send + Sync + 'static,
    ) -> Self {
        Self::drawing(Rng::new(seed), faults, handle)
    }

    fn drawing(
        rng: Rng,
        faults: Unreliable,
        handle: impl Fn(&Q) -> A + Send + Sync + 'static,
    ) -> Self {
        let state = State { rng, received: Vec::new(), down: false };
        Self {
            inner: Arc::new(Other { faults, state: Mutex::new(state), handle: Box::new(handle) }),
        }
    }

    /// Calls it. What was sent arrives, also where its caller is gone by then, as with its node.
    ///
    /// # Errors
    /// As its faults are drawn, and while it is [down](Self::set_down).
    pub async fn call(&self, question: Q) -> Result<A, CallFailed> {
        let Unreliable { refused, lost, doubled, slow } = self.inner.faults;
        let (before, after, refused, lost, doubled) = {
            let State { rng, down, .. } = &mut *self.lock();
            let most = slow.as_millis() as u64 + 1;
            // A loop that calls until it is heard would keep virtual time from passing, and hang the test.
            let times = (rng.below(most).max(1), rng.below(most));
            let refused = rng.chance(refused) || *down;
            (times.0, times.1, refused, rng.chance(lost), rng.chance(doubled))
        };
        let other = self.clone();
        let on_its_way = tokio::spawn(async move {
            sleep(Duration::from_millis(before)).await;
            (!refused).then(|| other.carry_out(question, doubled))
        });
        // A panic of the other system is noted where panics are.
        let answer = on_its_way.await.map_err(|_| CallFailed::TimedOut)?;
        let answer = answer.ok_or(CallFailed::Refused)?;
        sleep(Duration::from_millis(after)).await;
        if lost {
            sleep(PATIENCE).await;
            return Err(CallFailed::TimedOut);
        }
        Ok(answer)
    }

    fn carry_out(&self, question: Q, doubled: bool) -> A {
        let answer = (self.inner.handle)(&question);
        if doubled {
            // Its answer reaches nobody.
            (self.inner.handle)(&question);
            self.lock().received.push(question.clone());
        }
        self.lock().received.push(question);
        answer
    }

    /// Everything that reached it, in order; what was doubled is there twice.
    #[must_use]
    pub fn received(&self) -> Vec<Q> {
        self.lock().received.clone()
    }

    /// Whether it refuses every call from now on.
    pub fn set_down(&self, down: bool) {
        self.lock().down = down;
    }

    fn lock(&self) -> MutexGuard<'_, State<Q>> {
        self.inner.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
