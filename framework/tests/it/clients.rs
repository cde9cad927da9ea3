//! Tests of clients: processes that send commands to a cluster's entities without being members.
//!
//! Uses real nodes and a real client, over mutual TLS on loopback.

use duractor::{cluster::ClusterStatus, query::QueryError};

use crate::{common::*, link_kit::wait_until};

const TIMEOUT: Duration = secs(30);
const SHARDS: u16 = 3;

/// A client's imitation of a framework-internal entity.
struct Forged;

stub_entity!(Forged, kind = "duractor.lock", state = i64, event = Counted, command = Get);

struct Site {
    home: TempDir,
    ca: DevCa,
}

struct Member {
    cluster: Cluster,
    node: Node,
}

impl Site {
    fn new() -> Self {
        let (home, ca) = home_with_ca();
        Self { home, ca }
    }

    fn config(&self, files: &TlsFiles, seeds: &[String]) -> Loader {
        loopback_settings(files, SHARDS, &seeds.join(","))
    }

    fn node_config(&self, node: u32, seeds: &[String], max_clients: usize) -> Config {
        let loader = self.config(&self.ca.node(node).unwrap(), seeds);
        let dir = self.home.path().join(format!("node-{node}"));
        node_config(loader.set("net.max_clients", max_clients.to_string()), node, &dir)
    }

    async fn member(&self, node: u32, seeds: &[String], max_clients: usize) -> Member {
        let config = self.node_config(node, seeds, max_clients);
        let dir = config.node.data_dir.clone();
        let env = Env::production();
        let cluster = match seeds.is_empty() {
            true => Cluster::bootstrap(config, env).await.unwrap(),
            false => Cluster::start(config, env).await.unwrap(),
        };
        let node = Node::builder(dir).cluster(&cluster).register(Counter).start().await.unwrap();
        cluster.wait_ready(TIMEOUT).await.unwrap();
        Member { cluster, node }
    }

    async fn members(&self, count: u32) -> Vec<Member> {
        let mut members = vec![self.member(1, &[], 4).await];
        let seed = [members[0].cluster.address().to_owned()];
        for node in 2..=count {
            members.push(self.member(node, &seed, 4).await);
        }
        let voters = count.min(3) as usize;
        wait_until("the groups to settle", || (0..SHARDS).all(|n| settled(&members, n, voters)))
            .await;
        members
    }

    async fn client(&self, name: &str, seeds: &[String]) -> Result<Client, ClusterError> {
        let config = self.config(&self.ca.client(name).unwrap(), seeds).load().unwrap();
        Client::connect(config, Env::production()).await
    }
}

/// Starts a cluster, and a client whose seed is the first member.
async fn connected(count: u32) -> (Site, Vec<Member>, Client) {
    let site = Site::new();
    let members = site.members(count).await;
    let client = site.client("web", &[members[0].cluster.address().to_owned()]).await.unwrap();
    (site, members, client)
}

fn leads(member: &Member, shard: u16) -> bool {
    member.cluster.groups().group(ShardId(shard)).role == Role::Leader
}

/// Waits until a member leads the shard, and returns its index.
async fn leader_of(members: &[Member], shard: u16) -> usize {
    let mut leader = None;
    wait_until("a leader", || {
        leader = members.iter().position(|member| leads(member, shard));
        leader.is_some()
    })
    .await;
    leader.unwrap()
}

fn settled(members: &[Member], shard: u16, voters: usize) -> bool {
    let leader = members.iter().find(|member| leads(member, shard));
    leader
        .is_some_and(|leader| leader.cluster.groups().group(ShardId(shard)).voters.len() == voters)
}

async fn stop(members: Vec<Member>) {
    for member in members {
        member.node.shutdown().await;
        member.cluster.shutdown().await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_of_a_tenant_is_isolated_and_rate_limited() {
    let (_site, members, client) = connected(2).await;
    let tenant = Tenant::new("acme").unwrap();
    let acme = client.tenant(tenant.clone());
    for key in ["a", "b", "c", "d"] {
        assert_eq!(acme.entity::<Counter>(key).unwrap().ask(Add { by: 2 }).await.unwrap(), 2);
        assert_eq!(client.entity::<Counter>(key).unwrap().ask(Get {}).await.unwrap(), 0);
    }
    assert_eq!(acme.keys::<Counter>(None, 9).await.unwrap().len(), 4);
    assert_eq!(client.keys::<Counter>(None, 9).await.unwrap(), [""; 0]);

    let own = ["a", "b"].map(|key| acme.entity::<Counter>(key).unwrap());
    let mut transaction = acme.transaction();
    for entity in &own {
        transaction.ask(entity, Add { by: 1 });
    }
    transaction.run().await.unwrap();
    let values = acme.ask_all(own.iter().map(|entity| entity.ask(Get {}))).await;
    assert!(matches!(values[..], [Ok(3), Ok(3)]), "{values:?}");
    let mut transaction = acme.transaction();
    transaction.ask(&client.entity::<Counter>("a").unwrap(), Add { by: 1 });
    assert!(matches!(transaction.run().await, Err(TransactionError::Invalid { .. })));

    let limits = duractor::config::TenantsSection::per_second(1);
    members.iter().for_each(|member| member.node.set_tenant_limits(&limits));
    let entity = acme.entity::<Counter>("a").unwrap();
    let replies = join_all((0..50).map(|_| entity.ask(Get {}).into_future()));
    let error = replies.await.into_iter().find_map(Result::err).unwrap();
    assert!(matches!(&error, AskError::RateLimited { tenant: it, .. } if *it == tenant), "{error}");
    client.shutdown().await;
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_watches_an_entity_across_the_loss_of_its_owner() {
    let (_site, mut members, client) = connected(3).await;
    let counter = client.tenant(Tenant::new("acme").unwrap()).entity::<Counter>("a").unwrap();
    // This waits until the members' levels are recorded.
    counter.ask(Get {}).timeout(TIMEOUT).await.unwrap();
    let mut events = counter.watch();
    let mut states = counter.watch_state().after(Seq::ZERO);
    for total in 1..=3 {
        let lose_owner_and_add = async {
            let shard = counter.id().shard(SHARDS).0;
            if total == 2 {
                let owner = leader_of(&members, shard).await;
                stop(vec![members.remove(owner)]).await;
            }
            let add = counter.ask(Add { by: 1 }).with_generated_request_id();
            add.timeout(TIMEOUT).await.unwrap();
        };
        let (event, state, ()) = tokio::join!(events.next(), states.next(), lose_owner_and_add);
        assert_eq!(event.unwrap().unwrap().seq, Seq(total as u64));
        assert_eq!(state.unwrap().unwrap().state, total);
    }
    let forged = client.entity::<Forged>("a").unwrap().watch().started().await;
    assert!(matches!(forged, Err(QueryError::Failed(AskError::UnknownCommand { .. }))));

    let (end, ()) = tokio::join!(events.next(), client.shutdown());
    assert!(matches!(end, Some(Err(QueryError::Failed(AskError::ShuttingDown)))));
    stop(members).await;
}

/// Client load on one entity. Each addition must take effect exactly once, despite failures.
struct Load {
    running: Arc<AtomicBool>,
    added: Arc<AtomicI64>,
    tasks: Vec<JoinHandle<()>>,
}

impl Load {
    fn start(client: &Client, key: &str) -> Self {
        let (running, added) = (Arc::new(AtomicBool::new(true)), Arc::new(AtomicI64::new(0)));
        let task = |task: usize| {
            let entity = client.entity::<Counter>(key).unwrap();
            let (running, added) = (running.clone(), added.clone());
            tokio::spawn(async move {
                let mut number = 0;
                while running.load(SeqCst) {
                    number += 1;
                    let id = RequestId::new(&format!("{task}-{number}")).unwrap();
                    let ask = entity.ask(Add { by: 1 });
                    let ask = if task.is_multiple_of(2) {
                        ask.with_generated_request_id()
                    } else {
                        ask.request_id(id)
                    };
                    ask.timeout(secs(20)).await.unwrap();
                    added.fetch_add(1, SeqCst);
                }
            })
        };
        let tasks = (0..4).map(task).collect();
        Self { running, added, tasks }
    }

    /// Waits for 50 more additions.
    async fn wait_for_progress(&self, what: &str) {
        let goal = self.added.load(SeqCst) + 50;
        wait_until(what, || self.added.load(SeqCst) >= goal).await;
    }

    /// Stops the load and returns the number of acknowledged additions.
    async fn end(self) -> i64 {
        self.running.store(false, SeqCst);
        for task in self.tasks {
            task.await.unwrap();
        }
        self.added.load(SeqCst)
    }
}

/// A client's version of [`Counter`], whose types would misread the cluster's.
struct Mistaken;

#[derive(Event)]
enum Miscounted {
    Added { by: u64 },
}

stub_entity!(Mistaken, kind = "counter", state = u64, event = Miscounted, command = Get);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_queries_continue_through_leader_failure() {
    let (_site, mut members, client) = connected(3).await;
    wait_until("links to all members", || client.linked().len() == 3).await;
    let (entity, query) = (client.entity::<Counter>("a").unwrap(), EventQuery::of::<Counter>);
    let mut live = client.events_of(query()).starting_now().live().started().await.unwrap();
    for n in 1..=6 {
        if n == 4 {
            let leader = leader_of(&members, entity.id().shard(SHARDS).0).await;
            let gone = members.remove(leader);
            gone.node.kill().await;
            gone.cluster.shutdown().await;
        }
        let id = RequestId::new(&format!("r{n}")).unwrap();
        entity.ask(Add { by: 1 }).request_id(id).timeout(TIMEOUT).await.unwrap();
        assert_eq!(timeout(TIMEOUT, live.next()).await.unwrap().unwrap().unwrap().seq, Seq(n));
    }
    for member in &members {
        let all: Vec<_> = member.node.events_of(query()).try_collect().await.unwrap();
        assert_eq!(all.len(), 6);
        assert!(member.node.events_of(query()).after(live.cursor()).next().await.is_none());
    }
    let history = entity.history(Seq(2), 3).await.unwrap();
    let ids: Vec<_> = history.iter().map(|it| it.request_id.as_ref().unwrap().as_str()).collect();
    assert_eq!(ids, ["r2", "r3", "r4"]);
    assert_eq!(entity.state_as_of(Seq(4)).await.unwrap().state, 4);

    let mistaken = client.events_of(EventQuery::of::<Mistaken>()).next().await;
    assert!(matches!(mistaken, Some(Err(QueryError::Failed(AskError::Codec(_))))));
    let mistaken = client.entity::<Mistaken>("a").unwrap().state_as_of(Seq(4)).await;
    assert!(matches!(mistaken, Err(QueryError::Failed(AskError::Codec(_)))), "{mistaken:?}");

    let _guard = members[0].node.lock("report").unwrap().try_acquire(TIMEOUT).await.unwrap();
    assert!(members[0].node.events_of(EventQuery::of::<Forged>()).next().await.is_some());
    assert!(client.events_of(EventQuery::of::<Forged>()).next().await.is_none());

    client.shutdown().await;
    let last = timeout(TIMEOUT, live.next()).await.unwrap();
    assert!(matches!(last, Some(Err(QueryError::Failed(AskError::ShuttingDown)))));
    stop(members).await;
}

fn clients(status: &ClusterStatus) -> (usize, usize) {
    (status.members.len(), status.clients)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_survives_handoff_and_leader_failure() {
    let (_site, mut members, client) = connected(3).await;
    wait_until("links to all members", || client.linked().len() == 3).await;
    assert_eq!(client.members().len(), 3);
    for member in &members {
        wait_until("every member to see the client", || member.cluster.status().clients == 1).await;
        assert_eq!(clients(&member.cluster.status()), (3, 1), "a client is not a member");
        assert_eq!(member.cluster.transport().peers().len(), 2, "a client is not a peer");
    }

    let entity = client.entity::<Counter>("a").unwrap();
    let shard = entity.id().shard(SHARDS).0;
    let load = Load::start(&client, "a");
    load.wait_for_progress("additions").await;
    // Graceful handoff. The shard may move back on its own, and the request is rejected if it is
    // already moving.
    let from = leader_of(&members, shard).await;
    let to = members[(from + 1) % 3].cluster.me().node;
    let moved = members[from].cluster.hand_over(ShardId(shard), to).await;
    println!("handoff result: {moved:?}");
    load.wait_for_progress("additions after a handoff").await;
    // Kill the leader with commands in flight. The client may not know that this node leads.
    let leader = leader_of(&members, shard).await;
    let killed = members.remove(leader);
    killed.node.kill().await;
    killed.cluster.shutdown().await;
    load.wait_for_progress("additions after the loss of the leader").await;
    wait_until("the link to be lost", || client.linked().len() == 2).await;
    let added = load.end().await;
    assert_eq!(entity.ask(Get {}).await.unwrap(), added, "each addition counts once");
    // The members agree.
    let there = members[0].node.entity::<Counter>("a").unwrap();
    assert_eq!(there.ask(Get {}).await.unwrap(), added);

    entity.tell(Add { by: 5 }).unwrap();
    for _ in 0..500 {
        if entity.ask(Get {}).lease_read().await.unwrap() == added + 5 {
            break;
        }
        sleep(millis(10)).await;
    }
    assert_eq!(entity.ask(Get {}).await.unwrap(), added + 5);
    let forged = client.entity::<Forged>("a").unwrap().ask(Get {}).await.unwrap_err();
    assert!(matches!(forged, AskError::UnknownCommand { .. }), "{forged}");
    assert_eq!(client.keys::<Counter>(None, 9).await.unwrap(), ["a"]);
    assert_err!(client.keys::<Forged>(None, 9).await, AskError::UnknownCommand { .. });

    client.shutdown().await;
    let error = assert_err!(entity.ask(Get {}).await, AskError::ShuttingDown);
    assert_eq!(error.commit_status(), CommitStatus::None);
    for member in &members {
        wait_until("the client to disconnect", || member.cluster.status().clients == 0).await;
    }
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_tracks_membership_changes() {
    let site = Site::new();
    let mut members = site.members(3).await;
    let seed = [members[0].cluster.address().to_owned()];
    let client = site.client("web", &seed).await.unwrap();
    let fourth = site.member(4, &seed, 4).await;
    wait_until("a link to the new member", || client.linked().len() == 4).await;
    // The client's seed node leaves.
    let first = members.remove(0);
    first.cluster.leave().await.unwrap();
    wait_until("the member that left to be forgotten", || client.members().len() == 3).await;
    stop(vec![first]).await;
    members.push(fourth);
    wait_until("links to the remaining members", || client.linked().len() == 3).await;
    let entity = client.entity::<Counter>("b").unwrap();
    assert_eq!(entity.ask(Add { by: 2 }).await.unwrap(), 2);
    client.shutdown().await;
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wrong_certificate_kind_and_excess_clients_are_rejected() {
    let site = Site::new();
    let member = site.member(1, &[], 1).await;
    let seed = [member.cluster.address().to_owned()];
    // A client with a node certificate.
    let config = site.config(&site.ca.node(7).unwrap(), &seed).load().unwrap();
    let error = Client::connect(config, Env::production()).await.err().unwrap();
    assert!(error.to_string().contains("duractor://test/node/7"), "{error}");
    assert!(matches!(error, ClusterError::Links { .. }), "{error}");
    // A node with a client certificate.
    let config = site.config(&site.ca.client("web").unwrap(), &seed).set("node.number", "2");
    let config = config.set("node.data_dir", site.home.path().join("two").display().to_string());
    let error = Cluster::start(config.load().unwrap(), Env::production()).await.err().unwrap();
    assert!(error.to_string().contains("duractor://test/client/web"), "{error}");
    assert!(matches!(error, ClusterError::Links { .. }), "{error}");

    // One client is accepted, and the next only after the first has disconnected. Both use the same
    // certificate.
    let first = site.client("web", &seed).await.unwrap();
    let config = site.config(&site.ca.client("web").unwrap(), &seed);
    let config = config.set("timing.join_timeout_ms", "3000").load().unwrap();
    assert_err!(Client::connect(config, Env::production()).await, ClusterError::TimedOut { .. });
    assert_eq!(member.cluster.status().clients, 1);
    first.shutdown().await;
    let second = site.client("web", &seed).await.unwrap();
    assert_eq!(second.entity::<Counter>("c").unwrap().ask(Add { by: 1 }).await.unwrap(), 1);
    // Dropped without a shutdown.
    drop(second);
    site.client("web", &seed).await.unwrap().shutdown().await;
    stop(vec![member]).await;
}

#[tokio::test]
async fn client_requires_seeds() {
    let site = Site::new();
    let config = site.config(&site.ca.client("web").unwrap(), &[]).load().unwrap();
    assert_err_contains(Client::connect(config, Env::production()).await, "discovery.seeds");
    assert!(site.ca.client("no/such").is_err(), "the name is not valid in a certificate");
}

/// Another release's `Counter`, in which `Add` changed without a new version.
struct Changed;

#[derive(Command)]
#[command(reply = i64, name = "Add")]
struct AddUnsigned {
    by: u64,
}

stub_entity!(Changed, kind = "counter", state = i64, event = Counted, command = AddUnsigned);

#[tokio::test(flavor = "multi_thread")]
async fn command_with_another_shape_is_not_sent() {
    let (_site, members, client) = connected(1).await;
    let changed = client.entity::<Changed>("a").unwrap();
    let error = changed.ask(AddUnsigned { by: 1001 }).await.unwrap_err();
    assert!(error.to_string().contains("i64 became u64"), "{error}");
    assert_eq!(error.commit_status(), CommitStatus::None);
    assert_eq!(client.entity::<Counter>("a").unwrap().ask(Add { by: 1 }).await.unwrap(), 1);
    client.shutdown().await;
    stop(members).await;
}

/// The sum of all counters.
#[derive(Clone, Default)]
struct Sum(Arc<AtomicI64>);

impl duractor::projection::Sink<Counted> for Sum {
    async fn apply(
        &self,
        batch: duractor::projection::Batch<Counted>,
        _: &duractor::projection::Worker,
    ) -> Result<(), duractor::projection::SinkError> {
        for Counted::Added { by } in batch.changes.iter().filter_map(|it| it.event()) {
            self.0.fetch_add(*by, SeqCst);
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_reads_its_own_write() {
    let (site, sum) = (Site::new(), Sum::default());
    let spec =
        duractor::projection::ProjectionSpec::new("sum", EventQuery::of::<Counter>(), sum.clone());
    let node = Node::clustered(site.node_config(1, &[], 4)).bootstrap(true).register(Counter);
    let node = node.project(spec).start().await.unwrap();
    let client = site.client("web", &[node.cluster().unwrap().address().to_owned()]).await.unwrap();
    node.projections().pause("sum").await.unwrap();
    let add = client.entity::<Counter>("a").unwrap().ask(Add { by: 3 });
    let (_, token) = add.with_token().await.unwrap();
    let paused = client.wait_for_projection("sum", &token, millis(50)).await;
    assert!(matches!(paused, Err(ProjectionError::Timeout { .. })), "{paused:?}");
    node.projections().resume("sum").await.unwrap();
    client.wait_for_projection("sum", &token, TIMEOUT).await.unwrap();
    assert_eq!(sum.0.load(SeqCst), 3);
    let other = client.wait_for_projection("other", &token, TIMEOUT).await;
    assert!(matches!(other, Err(ProjectionError::Unknown { .. })), "{other:?}");
    client.shutdown().await;
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_from_a_client_is_stored() {
    let (_site, members, client) = connected(1).await;
    let metadata = duractor::Metadata::new().with("correlation_id", "c-1").unwrap();
    let add = client.entity::<Counter>("a").unwrap().ask(Add { by: 1 });
    add.metadata(metadata.clone()).await.unwrap();
    let counter = members[0].node.entity::<Counter>("a").unwrap();
    assert_eq!(counter.history_with_metadata(Seq(1), 1).await.unwrap()[0].1, metadata);
    client.shutdown().await;
    stop(members).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn client_follows_splits_without_a_failed_command() {
    let (_site, members, client) = connected(2).await;
    let add_to_all = async |expected| {
        for key in 0..30 {
            let entity = client.entity::<Counter>(&key.to_string()).unwrap();
            assert_eq!(entity.ask(Add { by: 1 }).await.unwrap(), expected);
        }
    };
    add_to_all(1).await;
    for (shard, expected) in [(0, 2), (3, 3)] {
        let split = members[1].cluster.split(ShardId(shard), "a test");
        tokio::join!(split, add_to_all(expected)).0.unwrap();
    }
    let moved = members.iter().position(|member| !leads(member, 3)).unwrap();
    // Rebalancing may have moved the shard already.
    let _ =
        members[1 - moved].cluster.hand_over(ShardId(3), members[moved].cluster.me().node).await;
    add_to_all(4).await;
    assert_eq!(client.keys::<Counter>(None, 100).await.unwrap().len(), 30);
    client.shutdown().await;
    stop(members).await;
}
