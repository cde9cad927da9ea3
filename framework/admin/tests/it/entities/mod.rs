//! The routes that inspect and repair entities, and the entities that their tests use.

mod contents;
mod coordination;
mod query;
mod repair;

use duractor::{DurableState, Outcome, Replace};

use crate::prelude::*;

/// A payload that viewers must never see. Handlers and `apply` panic with it.
const SECRET: &str = "s3cret";

#[derive(Event)]
struct Posted {
    text: String,
}

commands! {
    /// Delivers each text to the box `to`, and sets a reminder.
    struct Post { to: String, texts: Vec<String> } -> ();
    /// Delivers a text, and asks for the outcome.
    struct PostTracked(String) -> ();
    struct Arrived(Outcome<Note>) -> ();
}

impl From<Outcome<Note>> for Arrived {
    fn from(outcome: Outcome<Note>) -> Self {
        Self(outcome)
    }
}

/// A sender of deliveries that abandons each after one rejection.
struct Senders;

impl EventSourced for Senders {
    const KIND: &'static str = "sender";
    type State = Vec<String>;
    type Event = Posted;
    type Commands = (Post, PostTracked, Arrived);

    fn apply(posted: &mut Vec<String>, event: &Posted) {
        posted.push(event.text.clone());
        assert!(event.text != SECRET, "cannot apply {SECRET}");
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().delivery_attempts(1).snapshot_every(10).delete_events(true)
    }
}

handler!(Senders, Post, |_, Post { to, texts }, _| {
    let later = Post { to: to.clone(), texts: Vec::new() };
    let posted = Self::persist(Posted { text: to.clone() });
    let posted = posted.remind_after("later", Duration::from_secs(3600), later);
    texts.into_iter().fold(posted, |it, text| it.deliver::<Boxes, _>(&to, Note(text))).no_reply()
});

handler!(Senders, PostTracked, |_, post, _| {
    Effect::nothing().deliver_then::<Boxes, _, Arrived>("tracked", Note(post.0)).no_reply()
});

handler!(Senders, Arrived, |_, arrived, _| {
    Self::persist(Posted { text: format!("arrived: {}", arrived.0.reply().is_ok()) }).no_reply()
});

/// A receiver with a durable state.
struct Boxes;

impl DurableState for Boxes {
    const KIND: &'static str = "box";
    type State = Vec<String>;
    type Commands = (Note,);

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(4).keep_snapshots(1)
    }
}

handler!(Boxes, Note, |texts, Note(text), _| {
    assert!(text != SECRET, "cannot handle {SECRET}");
    Self::update(texts, |texts| texts.push(text)).reply(Vec::len)
});

fn with_all(builder: NodeBuilder) -> NodeBuilder {
    builder.register(Senders).register(Boxes)
}

async fn restart(served: Served, register: fn(NodeBuilder) -> NodeBuilder) -> Served {
    served.node.shutdown().await;
    open(served.dir, &[], register).await
}

fn escape(text: &str) -> String {
    text.bytes().map(|byte| format!("%{byte:02X}")).collect()
}

/// Follows `next` through all pages of a route, and returns their items.
async fn all_pages(served: &Served, path: &str, field: &str, limit: usize) -> Vec<Value> {
    let (mut all, mut after) = (Vec::new(), String::new());
    for _ in 0..1_000 {
        let page = served.get(&format!("{path}?limit={limit}&after={}", escape(&after))).await;
        let items = page[field].as_array().unwrap();
        assert!(items.len() <= limit, "{page}");
        assert!(page["unreachable"].as_array().is_none_or(Vec::is_empty), "{page}");
        all.extend(items.iter().cloned());
        let Some(next) = page["next"].as_str() else { return all };
        after = next.to_owned();
    }
    panic!("{path} has no last page")
}
