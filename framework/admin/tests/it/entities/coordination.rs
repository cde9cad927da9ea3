//! Locks, singletons, schedules and open transactions.

use std::sync::Condvar;

use duractor::{Schedule, coordination::SessionOptions};

use super::all_pages;
use crate::prelude::*;

#[tokio::test]
async fn locks_in_use_are_listed_with_holders_and_waiters() {
    let served = standalone(&[], |node| node).await;
    served.node.lock("free").unwrap().acquire().await.unwrap().release().await.unwrap();
    let held = served.node.lock("a/b").unwrap().acquire().await.unwrap();
    let _permits = served.node.semaphore("pool", 5).unwrap().acquire(2).await.unwrap();
    let session = served.node.open_session(SessionOptions::default());
    let waiter = tokio::spawn(async move { session.lock("a/b")?.acquire().await.map(drop) });
    let waits =
        |page: &Value| page["locks"].as_array().unwrap().iter().any(|it| it["waiters"] == 1);
    served.until("/api/v1/locks", waits).await;

    let mut locks = all_pages(&served, "/api/v1/locks", "locks", 1).await;
    locks.sort_by_key(|lock| lock["name"].to_string());
    let locks = Value::from(locks);
    assert_eq!(column(&locks, "name"), json!(["a/b", "pool"]));
    assert_eq!(column(&locks, "semaphore"), json!([false, true]));
    assert_eq!(column(&locks[0]["holders"], "token"), json!([held.token()]));
    assert_eq!(json!([locks[1]["permits"], locks[1]["holders"][0]["permits"]]), json!([5, 2]));
    drop(held);
    waiter.await.unwrap().unwrap();
    served.node.shutdown().await;
}

#[tokio::test]
async fn singletons_and_schedules_report_their_progress() {
    let served = standalone(&[], |node| {
        let rare = Schedule::cron("0 0 0 1 1 * 2100").time_zone("Asia/Tokyo");
        node.singleton("failing", async |_| Err("no".into()))
            .singleton("steady", async |run| {
                run.ending().await;
                Ok(())
            })
            .scheduled("rare", rare, async |_| Ok(()))
            .scheduled("tick", "* * * * * *", async |_| Ok(()))
    })
    .await;
    let has_run = |it: &Value| {
        let tick = &it["schedules"][1];
        let is_on_time = tick["last_ms"].as_u64().is_some_and(|ms| tick["next_ms"] == ms + 1_000);
        is_on_time && tick["running_ms"].is_null()
    };
    let schedules = served.until("/api/v1/schedules", has_run).await["schedules"].take();
    assert_eq!(
        column(&schedules, "pattern"),
        json!(["CRON_TZ=Asia/Tokyo 0 0 0 1 1 * 2100", "* * * * * *"])
    );
    assert_eq!(
        fields(&schedules[0], &["last_ms", "next_ms"]),
        json!([null, 4_102_412_400_000_u64])
    );

    let has_failed = |it: &Value| {
        it["singletons"][0]["failures"] != 0 && it["singletons"][0]["running"] == false
    };
    let singletons = served.until("/api/v1/singletons", has_failed).await["singletons"].take();
    assert_eq!(column(&singletons, "name"), json!(["failing", "rare", "steady", "tick"]));
    assert_eq!(column(&singletons, "running"), json!([false, true, true, true]));
    assert_eq!(column(&singletons, "node"), json!([1, 1, 1, 1]));
    served.node.shutdown().await;
}

static GATE: (Mutex<bool>, Condvar) = (Mutex::new(false), Condvar::new());

/// An entity whose handler waits until [`GATE`] is open.
struct Gated;

impl EventSourced for Gated {
    const KIND: &'static str = "gated";
    type State = ();
    type Event = Noted;
    type Commands = (Note,);

    fn apply((): &mut (), _: &Noted) {}
}

handler!(Gated, Note, |(), Note(text), _| {
    tokio::task::block_in_place(|| {
        drop(GATE.1.wait_timeout_while(GATE.0.lock().unwrap(), PATIENCE, |open| !*open));
    });
    Self::persist(Noted { text }).reply_with(0)
});

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn open_transaction_is_listed_until_it_is_decided() {
    let served = standalone(&[], |node| node.register(Gated)).await;
    let shard = |kind, key: &str| EntityId::new(kind, key).unwrap().shard(4);
    let elsewhere = (0..).map(|n: u32| n.to_string());
    let keys: Vec<_> =
        elsewhere.filter(|key| shard("notes", key) != shard("gated", "g")).take(2).collect();
    let mut transaction = served.node.transaction();
    for key in &keys {
        transaction.ask(&served.node.entity::<Notes>(key).unwrap(), Note("x".into()));
    }
    transaction.ask(&served.node.entity::<Gated>("g").unwrap(), Note("x".into()));
    let running = tokio::spawn(transaction.run());

    let both = |it: &Value| it["transactions"][0]["participants"][1].is_object();
    let open = served.until("/api/v1/transactions", both).await["transactions"].take();
    assert_eq!(column(&open[0]["participants"], "key"), json!(keys));
    let entity = format!("/api/v1/entities/notes/{}", keys[0]);
    served.until(&entity, |entity| entity["transaction"] == open[0]["id"]).await;
    *GATE.0.lock().unwrap() = true;
    GATE.1.notify_all();
    running.await.unwrap().unwrap();
    served.until("/api/v1/transactions", |it| it["transactions"] == json!([])).await;
    served.node.shutdown().await;
}
