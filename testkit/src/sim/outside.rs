//! The world outside the cluster: unreliable external systems, and values that outlive the nodes.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::time::sleep;

use super::world::World;
use crate::simulator::rng::Rng;

impl World {
    /// Returns a clone of the run's shared value with this name, creating it with `make` on first
    /// use.
    ///
    /// The test and every start of every node see the same value. Use a type whose clones share
    /// state, such as an [`Endpoint`] or an `Arc`.
    ///
    /// # Examples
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
    ///
    /// Panics if a value with this name exists and has a different type.
    pub fn shared<T: Clone + Send + 'static>(&self, name: &str, make: impl FnOnce() -> T) -> T {
        let found =
            self.inner.shared.lock().get(name).map(|found| found.downcast_ref::<T>().cloned());
        match found {
            Some(Some(value)) => value,
            Some(None) => panic!("shared value {name:?} has a different type"),
            None => {
                let value = make();
                self.inner.shared.lock().insert(name.to_owned(), Box::new(value.clone()));
                value
            }
        }
    }
}

/// How long a caller waits for a lost response.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(100);

/// Failure rates of calls to an [`Endpoint`]. By default, no call fails.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Unreliable {
    /// Fraction of calls that fail before reaching the external system.
    pub refused: f64,
    /// Fraction of calls that are executed but whose response is lost. The caller times out after
    /// another 100 ms.
    pub lost: f64,
    /// Fraction of calls that are executed twice.
    pub doubled: f64,
    /// Maximum latency of the request, and separately of the response. A request always takes at
    /// least 1 ms, so that time passes even if a caller retries immediately.
    pub slow: Duration,
}

/// A simulated external system, such as an HTTP service or a queue. It handles calls, records the
/// requests it receives, and fails as configured by [`Unreliable`]. It outlives the nodes and is
/// cheap to clone.
///
/// # Examples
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
    inner: Arc<EndpointInner<Q, A>>,
}

struct EndpointInner<Q, A> {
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

/// An error from a call to an [`Endpoint`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CallFailed {
    /// The call did not reach the external system.
    #[error("the external system rejected the call")]
    Refused,
    /// The call may have been executed.
    #[error("the call to the external system timed out")]
    TimedOut,
}

impl<Q: Clone + Send + 'static, A: Send + 'static> Endpoint<Q, A> {
    /// Creates an external system that responds using `handle`.
    pub fn new(
        world: &World,
        faults: Unreliable,
        handle: impl Fn(&Q) -> A + Send + Sync + 'static,
    ) -> Self {
        Self::with_rng(world.rng(), faults, handle)
    }

    /// Like [`new`](Self::new), but without a world. Use it with an
    /// [`EntityTestKit`](crate::EntityTestKit), or in a test on real processes, where each process
    /// has its own endpoint. The seed determines which calls fail.
    pub fn seeded(
        seed: u64,
        faults: Unreliable,
        handle: impl Fn(&Q) -> A + Send + Sync + 'static,
    ) -> Self {
        Self::with_rng(Rng::new(seed), faults, handle)
    }

    fn with_rng(
        rng: Rng,
        faults: Unreliable,
        handle: impl Fn(&Q) -> A + Send + Sync + 'static,
    ) -> Self {
        let state = State { rng, received: Vec::new(), down: false };
        let inner = EndpointInner { faults, state: Mutex::new(state), handle: Box::new(handle) };
        Self { inner: Arc::new(inner) }
    }

    /// Calls the external system. A request that was sent still arrives if this future is dropped,
    /// for example because the caller's node crashed.
    ///
    /// # Errors
    ///
    /// - [`CallFailed::Refused`] at the configured rate, and while the system is
    ///   [down](Self::set_down).
    /// - [`CallFailed::TimedOut`] if the response is lost.
    pub async fn call(&self, request: Q) -> Result<A, CallFailed> {
        let Unreliable { refused: rejected, lost, doubled, slow } = self.inner.faults;
        let (before, after, rejected, lost, doubled) = {
            let State { rng, down, .. } = &mut *self.inner.state.lock();
            let most = slow.as_millis() as u64 + 1;
            // Take at least 1 ms, or a retry loop would keep virtual time from advancing and hang
            // the test.
            let times = (rng.below(most).max(1), rng.below(most));
            let rejected = rng.chance(rejected) || *down;
            (times.0, times.1, rejected, rng.chance(lost), rng.chance(doubled))
        };
        let other = self.clone();
        let in_flight = tokio::spawn(async move {
            sleep(Duration::from_millis(before)).await;
            (!rejected).then(|| other.execute(request, doubled))
        });
        // A panic in the handler is recorded like any other panic.
        let response = in_flight.await.map_err(|_| CallFailed::TimedOut)?;
        let response = response.ok_or(CallFailed::Refused)?;
        sleep(Duration::from_millis(after)).await;
        if lost {
            sleep(RESPONSE_TIMEOUT).await;
            return Err(CallFailed::TimedOut);
        }
        Ok(response)
    }

    fn execute(&self, request: Q, doubled: bool) -> A {
        let response = (self.inner.handle)(&request);
        if doubled {
            // The duplicate's response is discarded.
            (self.inner.handle)(&request);
            self.inner.state.lock().received.push(request.clone());
        }
        self.inner.state.lock().received.push(request);
        response
    }

    /// Returns all requests received, in order. Duplicated requests appear twice.
    #[must_use]
    pub fn received(&self) -> Vec<Q> {
        self.inner.state.lock().received.clone()
    }

    /// Sets whether the system rejects every call.
    pub fn set_down(&self, down: bool) {
        self.inner.state.lock().down = down;
    }
}
