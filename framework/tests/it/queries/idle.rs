//! Live readers that a write does not concern.

use std::{future::poll_fn, pin::pin};

use duractor_journal::{
    follow::{Filter, Pages},
    forward_journal,
};
use futures_util::stream;

use super::*;

const WRITES: usize = 40;

#[derive(Clone, Serialize, Deserialize)]
struct Flag(bool);

impl Storable for Flag {
    const KIND: &'static str = "flag";
}

/// A node's view, which counts how often the readers of its log are polled.
struct Counting(Arc<View>, Arc<AtomicUsize>);

impl Journal for Counting {
    forward_journal!(.0 => parts limits shard_map claim shortage submit_batch submit_all delete
        replay head_from deletions entities end shutdown);

    fn follow(&self, shard: ShardId, filter: Filter, after: Position) -> Pages {
        let (mut pages, polls) = (self.0.follow(shard, filter, after), self.1.clone());
        let counted = stream::poll_fn(move |cx| {
            polls.fetch_add(1, SeqCst);
            pages.poll_next_unpin(cx)
        });
        counted.boxed()
    }
}

/// Starts an owner, a node with replicas, and a node without.
async fn three(polls: &Arc<AtomicUsize>) -> Vec<Node> {
    let (group, wires) = (Group::new(), Wires::new());
    let views: Vec<_> = (1..=3).map(|n| View::new(&group, n)).collect();
    let mut nodes = Vec::new();
    for view in &views {
        let builder = view.builder().journal(Arc::new(Counting(view.clone(), polls.clone())));
        let builder = builder.replicas(wires.end(view.me), |_| Default::default());
        let builder = builder.register(Player::default()).register(Counter).store::<Flag>();
        nodes.push(builder.start().await.unwrap());
    }
    group.elect(Some(&views[0]), &views.iter().collect::<Vec<_>>());
    sleep(SECOND).await;
    views[2].leave();
    nodes
}

/// Runs one of seven sorts of reader, none of which selects a small score of the player `a`.
async fn read_others(node: Node, n: usize) {
    let name = format!("other-{n}");
    let tenant = Tenant::new(&name).unwrap();
    let query = match n % 7 {
        0 => players().tag(name),
        1 => players().key(name),
        2 => players().key_prefix(name),
        3 => players().tenant(&tenant),
        4 => EventQuery::new().kind::<Counter>(|_| Scored(0)),
        5 => return drop(node.entity::<Player>(&name).unwrap().watch().next().await),
        _ => {
            let store = node.tenant(tenant).store::<Flag>().unwrap();
            let _cached = store.cached(CacheOptions::default()).await.unwrap();
            return std::future::pending().await;
        }
    };
    drop(node.events_of(query).live().next().await);
}

/// Returns how often writes and deletions poll a log or a reader, beside so many readers.
async fn polls_beside(readers: usize) -> usize {
    let polls = Arc::new(AtomicUsize::new(0));
    let nodes = three(&polls).await;
    let start = |n: usize| {
        let (node, polls) = (nodes[n % 3].clone(), polls.clone());
        tokio::spawn(async move {
            let mut read = pin!(read_others(node, n));
            let counted = poll_fn(|cx| {
                polls.fetch_add(1, SeqCst);
                read.as_mut().poll(cx)
            });
            counted.await;
        })
    };
    let tasks: Vec<_> = (0..readers).map(start).collect();
    sleep(millis(5)).await;
    polls.store(0, SeqCst);
    for _ in 0..WRITES {
        score(&nodes[0], "a", &[1]).await;
        let flags = nodes[0].store::<Flag>().unwrap();
        flags.save("a", Flag(true)).await.unwrap();
        flags.delete("a").await.unwrap();
        sleep(millis(2)).await;
    }
    assert!(!tasks.iter().any(JoinHandle::is_finished));
    tasks.iter().for_each(JoinHandle::abort);
    join_all(nodes.iter().map(Node::kill)).await;
    polls.load(SeqCst)
}

/// A commit wakes only the live queries and caches that it matches.
#[tokio::test(start_paused = true)]
async fn write_costs_no_more_beside_unrelated_readers() {
    let (few, many) = (polls_beside(21).await, polls_beside(210).await);
    assert!(many <= 2 * few, "{few} polls beside 21 readers, and {many} beside 210");
}

#[tokio::test(start_paused = true)]
async fn waiting_queries_get_their_changes_at_once_and_pass_the_others() {
    let nodes = three(&Arc::default()).await;
    let (acme, mut waiting) = (Tenant::new("acme").unwrap(), Vec::new());
    for node in &nodes {
        // The shards are first followed for another kind.
        waiting.push((node.events_of(EventQuery::new().kind::<Counter>(|_| Scored(0))), ""));
        for (query, expected) in [
            (players(), r"ab: [1, 100, 0], acme\u1fab: [2], c: [3]"),
            (players().tag("big").tag("huge"), "ab: [100, 0]"),
            (players().key("ab").tenant(&Tenant::DEFAULT), "ab: [1, 100, 0]"),
            (players().key("a"), ""),
            (players().key_prefix("a").tenant(&acme), r"acme\u1fab: [2]"),
        ] {
            waiting.push((node.events_of(query), expected));
        }
    }
    let mut live = Vec::new();
    for (events, expected) in waiting {
        live.push((events.live().started().await.unwrap(), Vec::new(), expected));
        sleep(millis(1)).await;
    }
    for step in 0..5 {
        let of_acme = nodes[0].tenant(acme.clone()).entity::<Player>("ab").unwrap();
        match step {
            0 => score(&nodes[0], "ab", &[1]).await,
            1 => score(&nodes[0], "ab", &[100]).await,
            2 => of_acme.ask(Score(vec![2])).await.unwrap(),
            3 => score(&nodes[0], "c", &[3]).await,
            _ => drop(nodes[0].entity::<Player>("ab").unwrap().delete().await.unwrap()),
        }
        for (events, changes, _) in &mut live {
            while let Ok(change) = timeout(millis(1), events.next()).await {
                changes.push(change.unwrap().unwrap());
            }
        }
    }
    for (events, changes, expected) in &mut live {
        assert_eq!(scores(std::mem::take(changes)), *expected);
        assert!(timeout(secs(5), events.next()).await.is_err());
        assert!(all(&mut nodes[0].events_of(players()).after(events.cursor())).await.is_empty());
    }
}
