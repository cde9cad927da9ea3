//! A rollout and a rollback of an added field, on real processes under load.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};

use duractor::{EntitySettings, RequestId, prelude::*};
use duractor_testkit::__private::process::{
    Application, Cluster, Failure, Setup, WholeNode,
    child::{NODE_OF_A_TEST, Program},
    whole,
    wire::Request,
};
use futures_util::future::BoxFuture;
use serde_json::{Value, json};
use tokio::sync::RwLock;

use super::*;

const KEYS: u64 = 6;

/// The number of events, and of those whose added field was seen.
#[derive(Default, Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
struct Seen(u64, u64);

/// Declares a release whose nodes add an event, and then read their own write from the read model.
macro_rules! release {
    ($name:ident, $event:item, $new:expr, $has_model:expr) => {
        mod $name {
            use super::*;

            $event

            pub(super) struct Meter(EntitySettings);

            #[entity(kind = "meter")]
            impl Meter {
                fn apply(seen: &mut Seen, event: &Used) {
                    let has_model: fn(&Used) -> bool = $has_model;
                    *seen = Seen(seen.0 + event.units, seen.1 + u64::from(has_model(event)));
                }

                fn settings(&self) -> EntitySettings {
                    self.0.clone().snapshot_every(2)
                }

                #[command]
                pub(super) fn add(_: &Seen) -> Effect<Self, Seen> {
                    Self::persist($new).reply(|seen| *seen)
                }
            }

            pub(super) struct App(pub(super) ReadModel, pub(super) EntitySettings);

            impl Application for App {
                fn register(&self, builder: NodeBuilder) -> NodeBuilder {
                    let sink = self.0.sink(|rows, it| rows.upsert(|seen| Meter::apply(seen, &it)));
                    let spec = ProjectionSpec::new(NAME, EventQuery::of::<Meter>(), sink.table::<Seen>());
                    builder.register(Meter(self.1.clone())).project(spec)
                }

                fn handle(
                    self: Arc<Self>,
                    whole: Arc<WholeNode>,
                    number: Value,
                ) -> BoxFuture<'static, Result<Value, Failure>> {
                    Box::pin(async move {
                        let key = (number.as_u64().unwrap() % KEYS).to_string();
                        let ask = whole.node.entity::<Meter>(&key)?.ask(Add).timeout(TIMEOUT);
                        let ask = ask.request_id(RequestId::new(&number.to_string())?);
                        let (state, token) = ask.with_token().await?;
                        whole.node.projections().wait_for(NAME, &token, TIMEOUT).await?;
                        let row = self.0.get::<Seen>("meter", &key).await?;
                        Ok(json!((state, row)))
                    })
                }
            }
        }
    };
}

release!(
    old,
    #[derive(Event)]
    pub(super) struct Used {
        units: u64,
    },
    Used { units: 1 },
    |_| false
);
release!(
    new,
    #[derive(Event)]
    #[event(version = 2)]
    pub(super) struct Used {
        units: u64,
        #[event(since = 2, ignorable)]
        model: Option<String>,
    },
    Used { units: 1, model: Some("large".into()) },
    |event| event.model.is_some()
);

#[tokio::test(flavor = "multi_thread")]
async fn added_field_is_rolled_out_and_back_without_a_failed_read() {
    let marker = |dir: &Path| dir.with_extension("new");
    if let Ok(config) = std::env::var(NODE_OF_A_TEST) {
        let dir = serde_json::from_str::<Value>(&config).unwrap()["dir"].take();
        let app: Arc<dyn Application> = match marker(dir.as_str().unwrap().as_ref()).exists() {
            true => Arc::new(new::App(model(), EntitySettings::default())),
            false => Arc::new(old::App(model(), EntitySettings::default())),
        };
        return whole::run(&config, app).await.unwrap();
    }
    let dir = tempfile::tempdir().unwrap();
    let mut setup = Setup::new(dir.path()).unwrap();
    let name = "embedded::rollouts::added_field_is_rolled_out_and_back_without_a_failed_read";
    setup.program = Program::Test { path: std::env::current_exe().unwrap(), name: name.into() };
    (setup.shards, setup.whole) = (3, Some(Vec::new()));
    let cluster = Cluster::start(setup).await.unwrap();

    // A node is taken out of the load while it restarts, as a load balancer would do.
    let (serving, count) = ([(); 3].map(RwLock::new), AtomicU64::new(0));
    let turn = AtomicU32::new(0);
    let write = async || {
        let at = turn.fetch_add(1, SeqCst) % 3;
        let _serving = serving[at as usize].try_read().ok()?;
        let request = Request::Own(json!(count.fetch_add(1, SeqCst)));
        let node = cluster.running(at + 1).unwrap();
        let (state, row): (Seen, Seen) =
            node.call(&request, Duration::from_secs(60)).await.unwrap();
        assert_eq!(row.0, state.0);
        Some((state, row))
    };
    let load = async {
        loop {
            write().await;
        }
    };
    let rollouts = async {
        for is_new in [true, false, true] {
            for node in cluster.nodes() {
                let target = count.load(SeqCst) + 20;
                eventually("the load continues", async || count.load(SeqCst) >= target).await;
                let _restarting = serving[node as usize - 1].write().await;
                cluster.stop(node).await.unwrap();
                let marker = marker(&cluster.dir(node));
                if is_new { std::fs::write(marker, "") } else { std::fs::remove_file(marker) }
                    .unwrap();
                cluster.restart(node).await.unwrap();
                cluster.wait_whole(TIMEOUT).await.unwrap();
            }
        }
    };
    tokio::select! { () = rollouts => {}, () = load => {} }

    // Neither a snapshot nor a row of the old release hides a field from the new one.
    for _ in 0..3 * KEYS {
        let (state, row) = write().await.unwrap();
        assert!(state == row && state.1 > 1, "{state:?}, {row:?}");
    }
    cluster.shutdown().await.unwrap();
}

#[tokio::test]
async fn check_of_a_rollback_names_a_read_model_that_would_wait_at_the_field() {
    for deletes in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let (path, builder) = (dir.path().join("schemas.jsonl"), || Node::builder(dir.path()));
        let settings = EntitySettings::default().delete_events(deletes);
        let old = old::App(model(), settings.clone()).register(builder());
        old.schema_file(&path).update(true).check().unwrap();
        let release = std::fs::read_to_string(path).unwrap().parse().unwrap();
        let node = new::App(model(), settings).register(builder()).start().await.unwrap();
        let check = async || node.inspect().rollback_obstacles(&release, <_>::default(), 9).await;

        node.projections().pause(NAME).await.unwrap();
        node.entity::<new::Meter>("a").unwrap().ask(new::Add).await.unwrap();
        let found = check().await.items;
        assert_eq!(found.len(), usize::from(deletes), "{found:?}");
        assert!(found.iter().all(|it| it.reason.contains("read model tallies")), "{found:?}");

        node.projections().resume(NAME).await.unwrap();
        eventually("the event is stored", async || check().await.items.is_empty()).await;
        node.shutdown().await;
    }
}
