//! Tests of what a web page needs: its tenant without a header, its user in commands, consistency
//! tokens and live output.

use duractor::{entities::Metadata, prelude::*, projection::ConsistencyToken, tenant::Tenant};
use duractor_gateway::{Access, Denied, Gateway};
use serde_json::json;

use crate::common::*;

#[derive(Event)]
struct Said(String);

#[derive(Event)]
struct Private;

#[derive(Command)]
#[command(reply = ())]
struct Words {
    text: String,
}

struct Room;

#[entity(kind = "room")]
impl Room {
    fn apply((): &mut (), _: &Said) {}

    #[command]
    fn say(user: String, text: String) -> Effect<Self, ()> {
        Effect::reply(()).emit(Private).emit(Said(format!("{user}: {text}")))
    }
}

#[tokio::test]
async fn page_gets_its_own_tenants_output_and_cannot_choose_its_user() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).register(Room).start().await.unwrap();
    let hook = async |_: Access| Metadata::new().with("user", "ada").or(Err(Denied::Forbidden));
    let gateway = Gateway::new(node.clone(), hook)
        .tenant_from(|request| {
            Tenant::new(request.uri.query().unwrap_or("?")).or(Err(Denied::Forbidden))
        })
        .command_from::<Room, _, _>(|Words { text }, caller| {
            Ok(Say { user: caller.get("user").ok_or(Denied::Forbidden)?.to_owned(), text })
        })
        .consistency_tokens()
        .live::<Room, Said>();
    let api = Api::serve(gateway).await;
    assert_eq!(api.get("/room/a/live").await.rejection(), (403, "forbidden"));
    let mut live = api.watch("/room/a/live?acme", &[]).await;

    let forged = api.post("/room/a/Say?acme", &[], r#"{"text": "x", "user": "bob"}"#).await;
    assert_eq!(forged.rejection(), (422, "invalid-body"));
    api.post("/room/a/Say?other", &[("x-tenant", "acme")], r#"{"text": "elsewhere"}"#).await;
    let said = api.post("/room/a/Say?acme", &[], r#"{"text": "hi"}"#).await;
    let token: ConsistencyToken =
        said.headers["consistency-token"].to_str().unwrap().parse().unwrap();
    assert_ne!(token, ConsistencyToken::default());
    let expected = json!({ "type": "value", "call": null, "value": { "Said": "ada: hi" } });
    assert_eq!(live.next().await, Some(expected));
    node.shutdown().await;
}

#[tokio::test]
async fn hook_checks_the_command_that_is_built_from_the_body() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::builder(dir.path()).register(Room).start().await.unwrap();
    let hook = async |access: Access| match access.command::<Say>() {
        Some(Say { user, text }) if user == "ada" && text == "rude" => Err(Denied::Forbidden),
        _ => Metadata::new().with("user", "ada").or(Err(Denied::Unavailable)),
    };
    let user = |caller: &Metadata| caller.get("user").unwrap().to_owned();
    let other_body = Gateway::new(node.clone(), hook).command_from::<Room, _, _>(
        move |Words { text }, caller| Ok(Say { user: user(caller), text }),
    );
    let same_body = Gateway::new(node.clone(), hook)
        .command_from::<Room, _, _>(move |say: Say, caller| Ok(Say { user: user(caller), ..say }));
    for (gateway, rest) in [(other_body, ""), (same_body, r#", "user": "bob""#)] {
        let api = Api::serve(gateway.live::<Room, Said>()).await;
        let mut live = api.watch("/room/a/live", &[]).await;
        let body = |text| format!(r#"{{"text": "{text}"{rest}}}"#);
        let rude = api.post("/room/a/Say", &[], &body("rude")).await;
        assert_eq!(rude.rejection(), (403, "forbidden"));
        api.post("/room/a/Say", &[], &body("hi")).await;
        assert_eq!(live.next().await.unwrap()["value"]["Said"], "ada: hi");
    }
    node.shutdown().await;
}

#[tokio::test]
async fn live_output_ends_when_the_entity_is_erased() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let hook = async |_: Access| Ok(Metadata::new());
    let api = Api::serve(Gateway::new(node.clone(), hook).live::<Counter, Said>()).await;
    let counter = node.entity::<Counter>("a").unwrap();
    counter.ask(Add(1)).await.unwrap();
    let mut live = api.watch("/counter/a/live", &[]).await;
    counter.erase().await.unwrap();
    assert_eq!(live.next().await.unwrap()["type"], "urn:duractor:problem:erased");
    assert_eq!(live.next().await, None);
    assert_eq!(api.get("/counter/a/live").await.rejection(), (410, "erased"));
    node.shutdown().await;
}
