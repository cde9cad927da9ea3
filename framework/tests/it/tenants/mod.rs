//! Tests of tenants.

mod activities;
mod data;
mod isolation;
mod limits;

use duractor::tenant::TenantNode;

use crate::common::*;

#[derive(Event)]
struct Noted(String);

commands! {
    struct Note(String) -> usize;
    struct Read -> Vec<String>;
    /// Replies with the tenant, the key and the idempotency key that the handler sees.
    struct Who -> (String, String, Option<String>);
    /// Writes to the notebook with this key in every way that an effect can.
    struct Spread(String) -> ();
}

outcomes! {
    struct Arrived(Outcome<Note>) -> ();
}

struct Notebook;

impl EventSourced for Notebook {
    const KIND: &'static str = "notebook";
    type State = Vec<String>;
    type Event = Noted;
    type Commands = (Note, Read, Who, Spread, Arrived);

    fn apply(notes: &mut Vec<String>, Noted(text): &Noted) {
        notes.push(text.clone());
    }
}

handler!(Notebook, Note, |_, Note(text), _| Self::persist(Noted(text)).reply(Vec::len));
handler!(Notebook, Read, |notes, _, _| Effect::reply(notes.clone()));

handler!(Notebook, Who, |_, _, cx| {
    Effect::reply((cx.tenant().to_string(), cx.key().to_owned(), cx.idempotency_key()))
});

handler!(Notebook, Spread, |_, Spread(key), _| {
    Effect::nothing()
        .deliver_then::<Self, _, Arrived>(&key, note("delivered"))
        .send::<Self, _>(&key, note("sent"))
        .remind_after("later", secs(1), note("reminded"))
        .then(async move |cx: SideEffectContext| {
            cx.entity::<Self>(&key)?.ask(note("asked")).await?;
            Ok(())
        })
        .no_reply()
});

handler!(Notebook, Arrived, |_, Arrived(it), _| {
    Self::persist(Noted(format!("arrived at {}", it.by()))).no_reply()
});

fn note(text: &str) -> Note {
    Note(text.to_owned())
}

fn tenant(name: &str) -> Tenant {
    name.parse().unwrap()
}

/// Returns the handles of two named tenants and of the default tenant.
fn tenants(node: &Node) -> [TenantNode; 3] {
    ["acme", "acme2", "default"].map(|name| node.tenant(tenant(name)))
}

async fn write(tenant: &TenantNode, key: &str, text: &str) -> usize {
    tenant.entity::<Notebook>(key).unwrap().ask(note(text)).await.unwrap()
}

/// Returns a notebook's texts, sorted.
async fn read(tenant: &TenantNode, key: &str) -> Vec<String> {
    let mut notes = tenant.entity::<Notebook>(key).unwrap().ask(Read).await.unwrap();
    notes.sort();
    notes
}

/// Lets the paused clock pass all deliveries and reminders.
async fn settle() {
    sleep(secs(5)).await;
}
