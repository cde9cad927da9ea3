//! Builder methods that register singletons, schedules, workers, projections, sources and
//! leader-only handlers.

use std::{future::Future, sync::Arc};

use super::NodeBuilder;
use crate::{
    codec::declare::CommandLayout,
    config::ProjectionsSection,
    entity::erased_effect::BoxError,
    runtime::error::NodeError,
    services::{
        activity::{ActivityError, ActivityService, ActivitySettings, Attempt},
        broker::{self, BrokerService, Source},
        leader::{LeaderService, Leadership},
        projection::{Plan, Projection, ProjectionService, ProjectionSpec, Sink},
        schedule::{self, Occurrence, Schedule},
        schemas::LEADER_KIND,
        singleton::{Singleton, SingletonService, SingletonSpec, erased},
        workflow::{Run, Workflow},
    },
};

impl NodeBuilder {
    /// Registers the function of an [activity](crate::activity), which entities
    /// [call](crate::Effect::call) with the input `A`. Register it on every node.
    ///
    /// The function runs at least once per call, on the node that runs the entity. Its future is
    /// dropped on a timeout, when the entity's shard moves, and if it outlasts the
    /// [grace period](ActivitySettings::shutdown_grace) of a shutdown.
    ///
    /// [`start`](Self::start) fails if an activity is registered twice, or if an entity lists
    /// [`Finished<A>`](crate::activity::Finished) for one that is not registered.
    pub fn activity<A, F>(
        mut self,
        settings: ActivitySettings,
        run: impl Fn(A, Attempt) -> F + Send + Sync + 'static,
    ) -> Self
    where
        A: crate::Command,
        F: Future<Output = Result<A::Reply, ActivityError>> + Send + 'static,
    {
        self.services.get_mut::<ActivityService>().add(settings, run);
        self
    }

    pub(crate) fn allow_missing_activities(mut self) -> Self {
        self.services.get_mut::<ActivityService>().allows_missing = true;
        self
    }

    /// Registers a [workflow](crate::workflow). Its activities must be registered too.
    pub fn workflow<W: Workflow>(self) -> Self {
        self.register(Run::<W>::default())
    }

    /// Registers a singleton: a task of which one instance runs in the whole cluster. It runs on
    /// the owner of the shard that its name hashes to, so singletons are spread across the nodes.
    /// Register it on every node that may run it. On a single node, it simply runs.
    ///
    /// A singleton should run for as long as the node does. If it returns, fails or panics, it is
    /// restarted after 100 ms, doubling up to 10 s.
    ///
    /// Before the node shuts down or the cluster hands the shard to another node,
    /// [`Singleton::ending`](crate::Singleton::ending) notifies the singleton, which gets a grace
    /// period while this node still owns the shard. At shutdown, that is half of
    /// [`shutdown_timeout`](Self::shutdown_timeout). Otherwise it is 5 s or a quarter of
    /// `timing.operation_timeout_ms`, whichever is less. When the shard then moves, or is lost
    /// without notice, the singleton is dropped at its next `await`.
    ///
    /// No two nodes run it at once, provided that clocks run at the same rate and no process is
    /// paused: a leader that loses contact with a quorum stops within its lease, before another can
    /// be elected. Anything that must hold without those assumptions needs
    /// [`Singleton::token`](crate::Singleton::token).
    ///
    /// # Examples
    ///
    /// ```
    /// # use duractor::{Node, Singleton};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let node = Node::builder(dir.path())
    ///     .singleton("nightly-report", async |singleton: Singleton| {
    ///         println!("{} runs here, with token {}", singleton.name(), singleton.token());
    ///         singleton.ending().await;
    ///         Ok(())
    ///     })
    ///     .start()
    ///     .await?;
    /// node.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    pub fn singleton<F>(
        mut self,
        name: &str,
        run: impl Fn(Singleton) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        self.singletons().push(SingletonSpec::new(name, erased(run)));
        self
    }

    /// Registers a task that runs at the times given by a cron expression. Each occurrence runs on
    /// one node of the cluster: the owner of the shard that the name hashes to. Register it on
    /// every node. See [`Schedule`] for the expression syntax, time zones and the handling of
    /// missed occurrences.
    ///
    /// The start and the completion of each occurrence are recorded in the cluster, before and
    /// after it runs. An occurrence interrupted by a crash, shutdown or shard move is therefore run
    /// again from the beginning, and a completed one is not. Before a shutdown or a planned move,
    /// it gets the same grace period as a [`singleton`](Self::singleton). If it then stops early,
    /// it must return an error, because `Ok` marks it as complete and it is never run again.
    /// Deduplicate its external effects with [`Occurrence::id`](crate::coordination::Occurrence::id), which is
    /// the same in every run, and fence them with [`Occurrence::token`](crate::coordination::Occurrence::token).
    ///
    /// Occurrences of one schedule run sequentially. Of those that become due while one is running,
    /// only the latest runs next. An occurrence that fails or panics is retried after 100 ms,
    /// doubling up to 5 s, until it succeeds. It is abandoned, with a logged error, only if the
    /// schedule [skips late occurrences](crate::Schedule::skip_missed), or if a clock that was far
    /// ahead started it and others should run before it.
    ///
    /// Times follow the wall clock of the node that runs the task. An occurrence runs early if that
    /// clock is ahead, and never runs twice if the clock is set back. A new schedule, or one whose
    /// expression has changed, counts from when it is first started.
    ///
    /// # Examples
    ///
    /// ```
    /// # use duractor::{Node, coordination::Occurrence};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let node = Node::builder(dir.path())
    ///     .scheduled("nightly-report", "0 3 * * *", async |night: Occurrence| {
    ///         println!("report {} with token {}", night.id(), night.token());
    ///         Ok(())
    ///     })
    ///     .start()
    ///     .await?;
    /// node.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    pub fn scheduled<F>(
        mut self,
        name: &str,
        schedule: impl Into<Schedule>,
        run: impl Fn(Occurrence) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        self.singletons().push(schedule::plan(name, schedule.into(), erased(run)));
        self
    }

    /// Registers `count` workers named `name-0`, `name-1` and so on, each of which is a
    /// [`singleton`](Self::singleton). They are assigned to shards round-robin, so no shard gets
    /// two before every shard has one, and they are spread across the nodes along with the shards.
    ///
    /// Register them with the same count on every node. The count can be raised at any time. If it
    /// is lowered during a rolling upgrade, the surplus workers keep running until the last node is
    /// upgraded.
    ///
    /// # Examples
    ///
    /// ```
    /// # use duractor::{Node, Singleton};
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let node = Node::builder(dir.path())
    ///     .workers("mailer", 3, async |worker: Singleton| {
    ///         println!("{} is number {}", worker.name(), worker.index());
    ///         worker.ending().await;
    ///         Ok(())
    ///     })
    ///     .start()
    ///     .await?;
    /// node.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    pub fn workers<F>(
        mut self,
        name: &str,
        count: usize,
        run: impl Fn(Singleton) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        self.singletons().extend(SingletonSpec::workers(name, count, erased(run)));
        self
    }

    /// Registers one worker per shard, named `name@0` and so on, which runs on the shard's owner.
    /// [`Singleton::shard`](crate::Singleton::shard) returns its shard. Use this for work on a
    /// shard's data, such as its log. Otherwise each worker behaves like a
    /// [`singleton`](Self::singleton).
    pub fn shard_workers<F>(
        mut self,
        name: &str,
        run: impl Fn(Singleton) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<(), BoxError>> + Send + 'static,
    {
        self.singletons().push(SingletonSpec::each(name, erased(run)));
        self
    }

    fn singletons(&mut self) -> &mut Vec<Result<SingletonSpec, NodeError>> {
        &mut self.services.get_mut::<SingletonService>().specs
    }

    /// Registers a [`Projection`]. A [worker in each shard](Self::shard_workers) feeds it that
    /// shard's events. Register it on every node. A new projection starts with the first stored
    /// event.
    pub fn projection<P: Projection>(mut self, projection: P) -> Self {
        self.services.get_mut::<ProjectionService>().plans.push(Plan::of(projection));
        self
    }

    /// Registers one version of a projection into a [`Sink`]. Register it on every node. A new
    /// projection or version starts with the first stored event.
    pub fn project<V: Send + 'static, S: Sink<V>>(mut self, spec: ProjectionSpec<V, S>) -> Self {
        self.services.get_mut::<ProjectionService>().plans.push(Plan::new(spec));
        self
    }

    /// Registers a [`Source`], whose workers turn a broker's records into commands. Register it on
    /// every node. The node starts even if the broker is unreachable.
    pub fn source(mut self, source: Source) -> Self {
        let source = Arc::new(source);
        self.singletons().extend(broker::workers(&source));
        self.services.get_mut::<BrokerService>().sources.push(source);
        self
    }

    /// Sets the settings of projections. Defaults to those of the cluster's configuration.
    pub fn projection_settings(mut self, settings: ProjectionsSection) -> Self {
        self.services.get_mut::<ProjectionService>().settings = Some(settings);
        self
    }

    /// Registers a handler that only the cluster leader runs. Any node can call it with
    /// [`Leader::forward`](crate::coordination::Leader::forward), and the leader also with
    /// [`Leader::call`](crate::coordination::Leader::call). Register it on every node. If the node loses
    /// leadership, a running handler is dropped at its next `await`.
    ///
    /// # Examples
    ///
    /// ```
    /// # use duractor::{Command, Node, coordination::Leadership};
    /// # use std::time::Duration;
    /// #[derive(Command)]
    /// #[command(reply = u64)]
    /// struct NextInvoice {
    ///     year: u32,
    /// }
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
    /// # let dir = tempfile::tempdir()?;
    /// let node = Node::builder(dir.path())
    ///     .leader_handler(async |_: Leadership, next: NextInvoice| u64::from(next.year) * 1000)
    ///     .start()
    ///     .await?;
    /// let number = node.leader().forward(NextInvoice { year: 2 }, Duration::from_secs(5)).await?;
    /// assert_eq!(number, 2000);
    /// node.shutdown().await;
    /// # Ok(())
    /// # }
    /// ```
    pub fn leader_handler<C, F>(
        mut self,
        handler: impl Fn(Leadership, C) -> F + Send + Sync + 'static,
    ) -> Self
    where
        C: crate::Command,
        F: Future<Output = C::Reply> + Send + 'static,
    {
        self.declared.shapes.extend(CommandLayout::of::<C>().declare(LEADER_KIND));
        self.services.get_mut::<LeaderService>().add(handler);
        self
    }
}
