//! A rolling upgrade to another version of the application.

use std::{sync::Arc, time::Duration};

use duractor::{Node, NodeBuilder};
use tokio::time::{Instant, sleep};

use super::world::{App, World};
use crate::simulator::{machines::Site, network::Stop};

/// How long the upgrade waits for a node to come up. A fault can prevent that.
const START_LIMIT: Duration = Duration::from_secs(20);
/// How long the cluster runs after each node's upgrade.
const PAUSE: Duration = Duration::from_millis(500);

impl World {
    /// Replaces the application in a rolling restart. One node after another shuts down and starts
    /// with `app` and a higher `node.version`, while clients and the nemesis continue. A node that
    /// the script has stopped stays down. Call this again to roll back.
    ///
    /// The versions may have different Rust types for one entity kind. [`ask`](Self::ask) uses a
    /// node that has the given type, and fails with `NotRegistered` once there is none.
    /// A [transaction](Self::transaction) needs types that all nodes have.
    ///
    /// The run fails if the new version refuses to start, or cannot recover an entity that the test
    /// addressed. If the test addressed or [watched](super::SimEntity::watch) the entity with its new
    /// type, its state must also equal a replay of all its events. Replies are checked only for
    /// commands sent after the upgrade, because the model is the newest handler. The run also fails
    /// if the last version quarantines any workflow, for example because its steps are reordered.
    ///
    /// # Examples
    ///
    /// ```
    /// # use duractor::{Command, Context, Effect, Event, EventSourced, Handle, Persist};
    /// # use duractor_testkit::sim::{Sim, World};
    /// # macro_rules! version { ($name:ident) => { mod $name {
    /// #     use super::*;
    /// #     #[derive(Event)] pub struct Deposited(u64);
    /// #     pub struct Account;
    /// #     impl EventSourced for Account {
    /// #         const KIND: &'static str = "account";
    /// #         type State = u64;
    /// #         type Event = Deposited;
    /// #         type Commands = (Deposit,);
    /// #         fn apply(cents: &mut u64, event: &Deposited) { *cents += event.0; }
    /// #     }
    /// #     impl Handle<Deposit> for Account {
    /// #         fn handle(&self, _: &u64, deposit: Deposit, _: &Context) -> Effect<Self, u64> {
    /// #             Self::persist(Deposited(deposit.0)).reply(|cents| *cents)
    /// #         }
    /// #     }
    /// # } } }
    /// # #[derive(Command)] #[command(reply = u64)] pub struct Deposit(u64);
    /// # version!(v1);
    /// # version!(v2);
    /// # fn main() {
    /// let sim = Sim::new(|node, _: &World| node.register(v1::Account));
    /// let outcome = sim.run(7, async |world: World| {
    ///     assert_eq!(world.ask::<v1::Account, _>("ann", Deposit(5)).await.ok(), Some(5));
    ///     world.upgrade(|node, _| node.register(v2::Account)).await;
    ///     assert_eq!(world.ask::<v2::Account, _>("ann", Deposit(5)).await.ok(), Some(10));
    /// });
    /// outcome.passed();
    /// # }
    /// ```
    ///
    /// # Panics
    ///
    /// Panics if another upgrade has not finished.
    pub async fn upgrade(
        &self,
        app: impl Fn(NodeBuilder, &World) -> NodeBuilder + Send + Sync + 'static,
    ) {
        self.roll(Arc::new(app)).await;
    }

    async fn roll(&self, app: App) {
        let inner = &self.inner;
        assert!(!inner.is_upgrading(), "another upgrade has not finished");
        inner.count("upgrades");
        let number = {
            let mut upgrades = inner.upgrades.lock();
            upgrades.begun += 1;
            upgrades.ended_at = None;
            upgrades.begun
        };
        let mut ids = inner.ids();
        let first = self.rng().index(ids.len());
        ids.rotate_left(first);
        let version = format!("{}.0.0", number + 1);
        let version = app(Node::builder(""), self).ranked_version(&version);
        for id in ids {
            inner.log_step(62, || format!("node {id} is upgraded to version {version}"));
            inner.shut_down(id).await;
            // A process that is still starting does not shut down.
            inner.stop(id, Stop::Killed);
            inner.upgrades.lock().apps.insert(id, (version.clone(), app.clone()));
            if inner.broken.lock().down.contains(&id) && !inner.is_ending() {
                continue;
            }
            inner.start(id, false);
            let limit = Instant::now() + START_LIMIT;
            while inner.process(id).is_none() && Instant::now() < limit {
                sleep(PAUSE / 10).await;
            }
            sleep(PAUSE).await;
        }
        inner.upgrades.lock().ended_at = Some(inner.notes.tick());
    }
}
