//! Queries on nodes that do not own the shards.

use super::*;

/// Starts three nodes, of which the first owns all shards.
async fn three() -> (Arc<Group>, Vec<Arc<View>>, Vec<Node>) {
    let (group, wires) = (Group::new(), Wires::new());
    let views: Vec<_> = (1..=3).map(|n| View::new(&group, n)).collect();
    let mut nodes = Vec::new();
    for view in &views {
        let builder = view.builder().replicas(wires.end(view.me), |_| Default::default());
        nodes.push(builder.register(Player::default()).start().await.unwrap());
    }
    group.elect(Some(&views[0]), &views.iter().collect::<Vec<_>>());
    (group, views, nodes)
}

#[tokio::test(start_paused = true)]
async fn node_with_a_stalled_replica_reads_from_the_owner() {
    let (_group, views, nodes) = three().await;
    views[1].stall();
    let mut live = nodes[1].events_of(players()).live();
    for round in 1..=3 {
        score(&nodes[0], "a", &[round]).await;
        assert_eq!(next(&mut live).await.unwrap().unwrap().action, Action::Event(Scored(round)));
        assert!(timeout(LIMIT, live.next()).await.is_err());
    }
}

#[tokio::test(start_paused = true)]
async fn streams_continue_through_failover_and_loss_of_the_replica() {
    let (group, views, nodes) = three().await;
    let views: Vec<_> = views.iter().collect();
    let served = |node: &Node| {
        let series = node.metrics().into_iter().find(|it| it.name.contains("query_served"));
        series.unwrap().value != duractor::monitoring::Value::Counter(0)
    };
    let mut live = nodes[2].events_of(players()).live();
    for round in 1..=4 {
        match round {
            2 => views[2].leave(),
            3 => {
                nodes[0].kill().await;
                group.elect(Some(views[1]), &views);
            }
            _ => {}
        }
        let mut changes = Vec::new();
        for key in ["a", "b", "c"] {
            score(&nodes[1], key, &[round]).await;
            changes.push(next(&mut live).await.unwrap().unwrap());
        }
        assert_eq!(scores(changes), format!("a: [{round}], b: [{round}], c: [{round}]"));
        assert_eq!(served(&nodes[0]), round > 1, "a current replica is read locally");
        assert!(timeout(LIMIT, live.next()).await.is_err(), "an idle stream waits");
    }
    let expected = "a: [1, 2, 3, 4], b: [1, 2, 3, 4], c: [1, 2, 3, 4]";
    assert_eq!(scores(one_by_one(&nodes[2], players()).await), expected);
    assert!(all(&mut nodes[1].events_of(players()).after(live.cursor())).await.is_empty());
    let past = nodes[2].entity::<Player>("a").unwrap().state_as_of(Seq(3)).await.unwrap();
    assert_eq!(past.state, 3);

    group.elect(None, &views);
    let error = next(&mut nodes[2].events_of(players())).await.unwrap().unwrap_err();
    assert!(matches!(error, QueryError::Unavailable { .. }), "{error}");
    assert!(timeout(LIMIT, live.next()).await.is_err(), "a live stream keeps trying");
    group.elect(Some(views[1]), &views);
    score(&nodes[1], "a", &[5]).await;
    assert_eq!(next(&mut live).await.unwrap().unwrap().action, Action::Event(Scored(5)));
}
