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
