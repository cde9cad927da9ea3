//! Tests of integers that JavaScript would round.

use duractor::prelude::*;
use duractor_gateway::Gateway;
use serde_json::json;

use crate::common::*;

const MAX_SAFE: i64 = (1 << 53) - 1;

#[tokio::test]
async fn large_integers_are_strings_only_if_that_is_enabled() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let gateway = || Gateway::new(node.clone(), allow).command::<Counter, Add>();
    let api = Api::serve(gateway().events::<Counter>().state::<Counter>().safe_integers()).await;
    for sign in [1, -1] {
        let (path, large) = (format!("/counter/{sign}"), (sign * (MAX_SAFE + 2)).to_string());
        let add = async |by: String| api.post(&format!("{path}/Add"), &[], &by).await.json;
        assert_eq!(add(format!("{large:?}")).await, large);
        for (stream, pointer) in [("events", "/event/Added"), ("state", "/state")] {
            let message = api.watch(&format!("{path}/{stream}"), &[]).await.next().await.unwrap();
            assert_eq!(message.pointer(pointer), Some(&json!(large)));
        }
        assert_eq!(add((-sign).to_string()).await, (sign * (MAX_SAFE + 1)).to_string());
        assert_eq!(add((-sign).to_string()).await, sign * MAX_SAFE);
    }
    let schemas = &api.get("/openapi.json").await.json["components"]["schemas"];
    let forms = &schemas["CounterAddedEvent"]["properties"]["Added"]["oneOf"];
    assert_eq!(forms[0]["minimum"], -MAX_SAFE);
    assert_eq!(forms[0]["maximum"], MAX_SAFE);
    assert_eq!(forms[1], json!({ "type": "string", "pattern": "^-?[0-9]+$" }));

    let plain = Api::serve(gateway()).await;
    assert_eq!(plain.post("/counter/1/Add", &[], "2").await.json, MAX_SAFE + 2);
}

#[tokio::test]
async fn command_that_travels_as_json_accepts_strings_for_integers() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let gateway = Gateway::new(node, allow).command::<Counter, Plant>().safe_integers();
    let api = Api::serve(gateway).await;
    let id = u64::MAX.to_string();
    let trees = json!([{ "Branch": [{ "Fruit": { "grams": 1.5, "seeds": id, "name": id } }] }]);
    let body = json!({ "id": id, "trees": trees }).to_string();
    assert_eq!(api.post("/counter/a/Plant", &[], &body).await.json, json!([id, trees]));
}
