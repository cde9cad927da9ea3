//! Tests of which releases a node admits as its peers.

use super::{
    BEFORE_LAST, LAST, Release,
    app::{App, Mode, TIMEOUT},
    member_dir, unpack_fixture,
};
use crate::{common::*, link_kit::EventRecorder};
use duractor_journal::transport::Event as LinkEvent;

const PROCEDURE: &str = "stop all nodes and then start each with the new release";

/// Sends a message to a node, and waits for one that contains `awaited`.
async fn exchange(peer: &dyn Transport, node: &Cluster, message: String, awaited: &str) {
    let recorder = Arc::new(EventRecorder::default());
    peer.listen(Channel::Cluster, recorder.clone());
    peer.reach(node.address());
    recorder.up(node.me()).await;
    let frame = format!("\x01{message}").into();
    peer.send(node.me(), Channel::Cluster, Priority::Control, frame).unwrap();
    let is_awaited = |event: &LinkEvent| matches!(event, LinkEvent::Frame { frame, .. } if String::from_utf8_lossy(frame).contains(awaited));
    recorder.until(|events| events.iter().any(is_awaited).then_some(())).await;
}

/// Starts node 1 of a release's cluster, and greets it as node 2 of the last two releases does.
/// Returns whether it admits that peer, and its problems.
async fn greet(release: &Release, awaited: &str) -> (bool, String) {
    let (root, (app, _activity)) = (unpack_fixture(release), App::new(Mode::Read));
    let node = Cluster::start_with(app.member(&member_dir(root.path(), 1), 1)).await.unwrap();
    let peer = app.network.start(Member::new(2, 1), "node-2.test:7400");
    let (id, name) = (node.state().cluster_id.unwrap(), node.state().name.clone());
    let hello = format!(r#"{{"type":"hello","cluster_id":{id},"cluster":"{name}"}}"#);
    exchange(&*peer, &node, hello, awaited).await;
    let is_admitted = node.transport().peers().contains(&peer.me());
    let problems = node.status().problems.join("\n");
    node.shutdown().await;
    (is_admitted, problems)
}

#[tokio::test]
async fn member_is_admitted_only_if_it_last_ran_the_previous_release() {
    let (is_admitted, problems) = greet(&LAST, r#""known":true"#).await;
    assert!(is_admitted && !problems.contains(PROCEDURE), "{problems}");
    let (is_admitted, problems) = greet(&BEFORE_LAST, PROCEDURE).await;
    assert!(!is_admitted && problems.contains(PROCEDURE), "{problems}");
}

#[tokio::test]
async fn node_of_an_older_release_cannot_join() {
    let (root, (app, _activity)) = (tempfile::tempdir().unwrap(), App::new(Mode::Read));
    let node = Cluster::bootstrap_with(app.member(root.path(), 1)).await.unwrap();
    node.wait_ready(TIMEOUT).await.unwrap();
    let peer = app.network.start(Member::new(2, Member::JOINING), "node-2.test:7400");
    let join = r#"{"ask":"join","node":2,"address":"a:1","token":1,"about":{"level":8}}"#;
    exchange(&*peer, &node, format!(r#"{{"type":"ask","id":1,"request":{join}}}"#), PROCEDURE)
        .await;
    assert_eq!(node.state().members.len(), 1);
    node.shutdown().await;
}
