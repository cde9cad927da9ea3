//! Rendering of stored data without the application's code.

use duractor::{StoredSchemas, schema::RenderError};
use serde_json::json;

use super::{messages::awkward, *};

release!(shop, "shop", EntitySettings::default().snapshot_every(1), Stock,
    Sold = Sold { line: Line { sku: "tea".into(), pieces: 2 }, by: None },
    |stock, sold| stock.sold += sold.line.pieces;
    #[derive(Event)] pub struct Sold { line: Line, by: Option<String> }
    #[derive(Serialize, Deserialize)] pub struct Line { sku: String, pieces: u32 }
    #[derive(Serialize, Deserialize, Default, Debug)] pub struct Stock { sold: u32 });

async fn records(world: &World, entity: &EntityId) -> Vec<EventRecord> {
    world.journal.replay(entity, ReplayRange::ALL).try_concat().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn events_states_commands_and_replies_are_rendered_from_the_journal_alone() {
    let world = World::new();
    let node = world.builder().register(shop::App).register(awkward::App).start().await.unwrap();
    let (shop, app) =
        (node.entity::<shop::App>("a").unwrap(), node.entity::<awkward::App>("a").unwrap());
    shop.ask(shop::Write).request_id(request("r")).await.unwrap();
    app.ask(awkward::Pay(Default::default())).request_id(request("r")).await.unwrap();
    app.ask(awkward::PayLater).await.unwrap();
    stop(node).await;

    let schemas = StoredSchemas::read(&*world.journal).await.unwrap();
    assert_eq!(schemas.kinds(), ["app", "shop"]);
    let mut sold = records(&world, shop.id()).await.remove(0);
    let event = json!({ "by": null, "line": { "sku": "tea", "pieces": 2 } });
    assert_eq!(schemas.event_json(&sold), Ok(event));
    let reply = &sold.request.as_ref().unwrap().reply;
    assert_eq!(schemas.reply_json("shop", reply), Ok(json!("Stock { sold: 2 }")));
    let snapshot = world.snapshots.load(shop.id(), Criteria::ALL).await.unwrap().unwrap();
    assert_eq!(schemas.state_json(&snapshot), Ok(json!({ "sold": 2 })));
    sold.event.schema_version = 2;
    assert!(matches!(schemas.event_json(&sold), Err(RenderError::NoShape { .. })));

    let (paid, value) = (records(&world, app.id()).await, json!(["0", null, "Guest", {}]));
    let reply = &paid[0].request.as_ref().unwrap().reply;
    assert_eq!(schemas.reply_json("app", reply).as_ref(), Ok(&value));
    let command = awkward::Pay(Default::default()).encode().unwrap();
    assert_eq!(schemas.command_json("app", "Pay", 1, &command), Ok(json!([value])));
    assert_eq!(schemas.event_json(&paid[1]).unwrap()["name"], "pay", "the framework's own event");
}
