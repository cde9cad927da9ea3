//! The list of a kind's states, and the form that sends a command.

use duractor::prelude::*;
use serde::{Deserialize, Serialize};

use super::{MARKUP, Standalone};

#[derive(Default, Serialize, Deserialize)]
struct Stock {
    pieces: u64,
    label: String,
}

#[derive(Serialize, Deserialize)]
enum Cause {
    Damaged,
    Found,
}

#[derive(Serialize, Deserialize)]
struct Place {
    aisle: u8,
    is_cold: bool,
}

#[derive(Event)]
struct Counted(u64, String);

struct Shelf;

#[entity(kind = "shelf")]
impl Shelf {
    fn apply(stock: &mut Stock, Counted(pieces, label): &Counted) {
        *stock = Stock { pieces: *pieces, label: label.clone() };
    }

    #[command]
    fn fill(pieces: u64, label: String) -> Effect<Self, ()> {
        Self::persist(Counted(pieces, label)).no_reply()
    }

    #[command]
    fn recount(
        pieces: u64,
        cause: Cause,
        place: Place,
        note: Option<String>,
        boxes: Vec<u16>,
    ) -> Effect<Self, Result<(), String>> {
        if pieces == 0 {
            return Effect::reply(Err("a shelf is never empty".to_owned()));
        }
        let label = serde_json::json!([cause, place, note, boxes]).to_string();
        Self::persist(Counted(pieces, label)).reply_with(Ok(()))
    }
}

#[tokio::test]
#[ignore = "needs chromium and chromedriver; .ci/servers installs them"]
async fn states_are_filtered_and_changed_by_a_command() {
    let (server, browser) = Standalone::start(|node| node.register(Shelf)).await;
    for number in 1..=30 {
        let shelf = server.node.entity::<Shelf>(&format!("s{number}")).unwrap();
        shelf.fill(number, if number == 2 { MARKUP.into() } else { "tea".into() }).await.unwrap();
    }
    browser.visit("entities?kind=shelf").await;
    browser.until("document.querySelectorAll('td a').length == 25").await;
    browser.screenshot("states").await;
    browser.press("footer .pager a", "Next").await;
    browser.until("document.querySelectorAll('td a').length == 5").await;
    browser.visit("entities?kind=shelf&field=label&is=contains&value=IMG").await;
    browser.lists("td a", &["shelf/s2"]).await;
    browser.shows(MARKUP).await;
    browser.visit("entities?kind=shelf&field=pieces&is=is+above").await;
    browser.enter("[name=value]", "29").await;
    browser.lists("td a", &["shelf/s30"]).await;

    browser.press("td a", "shelf/s30").await;
    browser.press("header button", "Send").await;
    browser.touch("dialog [name=command]", Some("Recount")).await;
    let label = |name: &str| {
        format!(
            "[...document.querySelectorAll('dialog label')].find((it) => it.textContent.startsWith('{name}')).control"
        )
    };
    let set = async |name: &str, text: &str| {
        browser.evaluate(&format!("{}.value = '{text}'", label(name))).await;
    };
    for (name, text) in [("pieces", "0"), ("cause", "Found"), ("aisle", "7"), ("boxes", "[1, 2]")] {
        set(name, text).await;
    }
    browser.enter("dialog [name=reason]", "stocktaking").await;
    browser.shows("rejected the command: \"a shelf is never empty\"").await;
    browser.screenshot("send").await;
    set("pieces", "18446744073709551615").await;
    browser.confirm("stocktaking").await;
    browser.shows("\"pieces\": 18446744073709551615").await;
    browser.shows(r#"[\"Found\",{\"aisle\":7,\"is_cold\":false},null,[1,2]]"#).await;
    browser.assert_no_script_errors().await;
    server.node.shutdown().await;
}
