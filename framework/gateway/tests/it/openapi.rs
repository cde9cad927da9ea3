//! Tests of the OpenAPI document.

use duractor::prelude::*;
use duractor_gateway::Gateway;
use serde_json::{Value, json};

use crate::common::*;

fn reference(name: &str) -> Value {
    json!({ "$ref": format!("#/components/schemas/{name}") })
}

#[tokio::test]
async fn document_describes_what_is_exposed() {
    let (node, _dir) = node(EntitySettings::default()).await;
    let gateway = Gateway::new(node, allow).command::<Counter, Echo>().command::<Counter, Note>();
    let api = Api::serve(gateway.command::<Counter, Panic>().events::<Counter>()).await;
    let document = api.get("/openapi.json").await.json;
    assert_eq!(document["servers"], json!([{ "url": "/api" }]));
    let mut paths: Vec<_> = document["paths"].as_object().unwrap().keys().cloned().collect();
    paths.sort();
    let names = ["Echo", "Note", "events", "panic%20now%2F%7Bx%7D"];
    assert_eq!(paths, names.map(|name| format!("/counter/{{key}}/{name}")));

    // The command and its reply share one definition of the recursive type.
    let echo = &document["paths"]["/counter/{key}/Echo"]["post"];
    let trees = json!({ "type": "array", "items": reference("Tree") });
    assert_eq!(echo["requestBody"]["content"]["application/json"]["schema"], trees);
    assert_eq!(echo["responses"]["200"]["content"]["application/json"]["schema"], trees);
    let schemas = &document["components"]["schemas"];
    assert_eq!(schemas["Tree"]["oneOf"][0], json!({ "type": "string", "enum": ["Leaf"] }));
    assert_eq!(schemas["Tree"]["oneOf"][1], reference("TreeBranchVariant"));
    assert_eq!(schemas["TreeBranchVariant"]["properties"]["Branch"], trees);
    let fruit = &schemas["TreeFruitVariant"]["properties"]["Fruit"];
    assert_eq!(fruit["required"], json!(["grams", "seeds"]));
    assert_eq!(schemas["CounterNote"]["properties"]["details"], json!({}));
    assert_eq!(schemas["CounterAddedEvent"]["properties"]["Added"]["format"], "int64");
}

#[test]
fn different_types_with_one_name_get_separate_schemas() {
    use duractor::codec::{JsonForm, JsonSchemas};

    let mut schemas = JsonSchemas::default();
    let forms = [
        JsonForm::of_value::<Result<Result<u8, ()>, ()>>(),
        JsonForm::of_value::<Result<Result<bool, ()>, ()>>(),
        JsonForm::of_value::<Result<bool, ()>>(),
    ];
    let described = forms.map(|form| schemas.describe(&form.unwrap()));
    assert_eq!(described, ["Result", "Result3", "Result4"].map(reference));
}
