//! Tests of the cluster leader: discovering it, running work on it, and forwarding calls to it.

use std::future::pending;

use duractor::coordination::{Forward, Leader, LeaderCall, LeaderInfo};

use crate::common::{group::SHARDS, *};

commands! {
    /// Replies with its number, the node that handled it, and the fencing token.
    struct Which { number: u32 } -> (u32, u32, u64);
    /// Never replies.
    struct Hang {} -> ();
    /// Has no handler.
    struct Unknown {} -> ();
    struct Panics {} -> ();
}

const TIMEOUT: Duration = secs(5);

async fn start() -> MockCluster {
    start_counting(&Arc::default()).await
}

/// Starts three nodes without a leader. `hanging` counts the running handlers of `Hang`.
async fn start_counting(hanging: &Arc<AtomicUsize>) -> MockCluster {
    let app = |builder: NodeBuilder, node: u32| {
        let hanging = hanging.clone();
        builder
            .leader_handler(move |leadership: Leadership, which: Which| async move {
                (which.number, node, leadership.token())
            })
            .leader_handler(move |_: Leadership, _: Hang| {
                let hanging = hanging.clone();
                async move {
                    hanging.fetch_add(1, SeqCst);
                    let _counted = Counted(hanging);
                    pending().await
                }
            })
    };
    MockCluster::start(3, millis(20), app).await
}

impl MockCluster {
    fn leader(&self, node: usize) -> Leader {
        self.nodes[node].leader().clone()
    }
}

struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(1, SeqCst);
    }
}

#[tokio::test(start_paused = true)]
async fn calls_from_any_node_run_on_the_leader() {
    let three = start().await;
    let error = three.leader(0).call(Which { number: 1 }).await.unwrap_err();
    assert!(matches!(error, LeaderError::NotLeader { leader: None }), "{error}");
    let leader = three.leader(2);
    let waiting = tokio::spawn(async move { leader.forward(Which { number: 1 }, TIMEOUT).await });
    sleep(millis(200)).await;
    three.elect(1).await;
    let (number, node, token) = waiting.await.unwrap().unwrap();
    assert_eq!((number, node), (1, 2));
    assert!(three.leader(1).is_leader() && !three.leader(0).is_leader());
    assert_eq!(three.leader(1).call(Which { number: 2 }).await.unwrap(), (2, 2, token));
    let error = three.leader(0).call(Which { number: 3 }).await.unwrap_err();
    let LeaderError::NotLeader { leader: Some(leader) } = &error else { panic!("{error}") };
    assert_eq!((leader.member, error.commit_status()), (Member::new(2, 1), CommitStatus::None));
    three.elect(2).await;
    for node in 0..3 {
        let (_, by, later) =
            three.leader(node).forward(Which { number: 4 }, TIMEOUT).await.unwrap();
        assert!(by == 3 && later > token, "node {by}, token {later}");
    }
    three.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn work_is_cancelled_when_leadership_ends() {
    let hanging = Arc::default();
    let three = start_counting(&hanging).await;
    three.elect(0).await;
    let leader = three.leader(0);
    let here = tokio::spawn(async move { leader.run_if_leader(|_| pending::<()>()).await });
    let leader = three.leader(1);
    let there = tokio::spawn(async move { leader.forward(Hang {}, TIMEOUT).await });
    sleep(millis(100)).await;
    assert_eq!(hanging.load(SeqCst), 1);
    let error = three.leader(1).run_if_leader(async |_| ()).await.unwrap_err();
    assert!(matches!(error, LeaderError::NotLeader { leader: Some(_) }), "{error}");
    three.elect(1).await;
    assert_eq!(hanging.load(SeqCst), 0, "the handler was dropped");
    assert!(matches!(here.await.unwrap().unwrap_err(), LeaderError::LeadershipLost));
    let error = assert_err!(there.await.unwrap(), LeaderError::LeadershipLost);
    assert_eq!(error.commit_status(), CommitStatus::Unknown);
    // If the reply is lost, the error must not claim that nothing happened.
    let leader = three.leader(0);
    let lost = tokio::spawn(async move { leader.forward(Hang {}, TIMEOUT).await });
    sleep(millis(100)).await;
    three.cut(0, 1);
    assert_eq!(lost.await.unwrap().unwrap_err().commit_status(), CommitStatus::Unknown);
    three.wires.heal();
    three.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn leader_changes_are_streamed() {
    let three = start().await;
    let mut changes = three.leader(0).changes().boxed();
    let mut next = async || changes.next().await.unwrap().map(|leader| leader.member.node.0);
    assert_eq!(next().await, None);
    three.elect(2).await;
    assert_eq!(next().await, Some(3));
    three.elect(0).await;
    let mut seen = next().await;
    while seen != Some(1) {
        seen = next().await;
    }
    three.shutdown().await;
    let last = changes.next().now_or_never();
    assert_eq!(last, Some(None), "the stream ends when the node shuts down");
}

/// A node with a replica of the leader's shard relies on that replica, not on the last node that
/// replied.
#[tokio::test(start_paused = true)]
async fn no_leader_is_reported_while_there_is_none() {
    let three = start().await;
    three.elect(2).await;
    let lock = |n: u32| EntityId::new("duractor.lock", &n.to_string()).unwrap();
    let lock = (0..).map(lock).find(|lock| lock.shard(SHARDS) == ShardId(0)).unwrap();
    // Node 3 replies.
    assert_eq!(three.nodes[0].lock(lock.key()).unwrap().holder().await.unwrap(), None);
    three.elect(1).await;
    assert_eq!(three.leader(0).current().unwrap().member, Member::new(2, 1));
    three.elect_now(None);
    sleep(millis(20)).await;
    assert_eq!(three.leader(0).current(), None);
    three.shutdown().await;
}

/// An application-defined forwarder that passes calls to another node in this process.
struct LocalForwarder(Leader);

impl Forward for LocalForwarder {
    fn forward(
        &self,
        to: LeaderInfo,
        call: LeaderCall,
        _: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LeaderError>> {
        let leader = self.0.clone();
        Box::pin(async move {
            assert_eq!(to.member, Member::new(1, 1));
            leader.handle(call).await
        })
    }
}

#[tokio::test(start_paused = true)]
async fn application_can_supply_its_own_forwarder() {
    let three = start().await;
    three.elect(0).await;
    let view = View::new(&three.group, 4);
    let voters = |_: ShardId| (1..=3).map(|n| Member::new(n, 1)).collect();
    let builder = view.builder().replicas(three.wires.end(view.me), voters);
    let node =
        builder.leader_forward(Arc::new(LocalForwarder(three.leader(0)))).start().await.unwrap();
    three.group.elect(Some(&three.views[0]), &[&three.views[0], &view]);
    let (_, by, _) = node.leader().forward(Which { number: 1 }, TIMEOUT).await.unwrap();
    assert_eq!(by, 1);
    node.shutdown().await;
    three.shutdown().await;
}

#[tokio::test(start_paused = true)]
async fn failures_have_typed_errors() {
    let view = View::leading();
    let handler = |_: Leadership, _: Panics| async { panic!("injected panic") };
    let twice = view.builder().leader_handler(handler).leader_handler(handler).start().await;
    assert!(matches!(twice.err().unwrap(), NodeError::DuplicateHandler { name: "Panics" }));
    let node = view.builder().leader_handler(handler).start().await.unwrap();
    let error = node.leader().forward(Unknown {}, TIMEOUT).await.unwrap_err();
    assert!(matches!(error, LeaderError::UnknownHandler { .. }), "{error}");
    assert_err_contains(node.leader().call(Panics {}).await, "injected panic");
    node.shutdown().await;
    assert_err!(node.leader().forward(Panics {}, TIMEOUT).await, LeaderError::ShuttingDown);
}

/// A call whose reply fails to encode is not retried, because its handler has already run.
#[tokio::test(start_paused = true)]
async fn unencodable_reply_has_unknown_effect() {
    #[derive(Debug, Deserialize)]
    struct Unencodable;
    impl Serialize for Unencodable {
        fn serialize<S: serde::Serializer>(&self, _: S) -> Result<S::Ok, S::Error> {
            Err(serde::ser::Error::custom("injected encoding failure"))
        }
    }
    #[derive(Command)]
    #[command(reply = Unencodable)]
    struct Ask {}
    let view = View::leading();
    let builder = view.builder().leader_handler(async |_: Leadership, _: Ask| Unencodable);
    let node = builder.start().await.unwrap();
    let error = node.leader().forward(Ask {}, TIMEOUT).await.unwrap_err();
    assert!(matches!(error, LeaderError::Reply { .. }), "{error}");
    assert_eq!(error.commit_status(), CommitStatus::Unknown);
    node.shutdown().await;
}
