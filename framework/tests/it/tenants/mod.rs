//! Tests of tenants.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

mod data;
mod isolation;
mod limits;

use std::time::Duration;

use duractor::{
    Command, Context, Effect, Event, EventSourced, Handle, Node, Outcome, Persist,
    SideEffectContext, Tenant, TenantNode,
};

#[derive(Event)]
struct Noted(String);

#[derive(Command)]
#[command(reply = usize)]
struct Note(String);

#[derive(Command)]
#[command(reply = Vec<String>)]
struct Read;

/// Replies with the tenant, the key and the idempotency key that the handler sees.
#[derive(Command)]
#[command(reply = (String, String, Option<String>))]
struct Who;

/// Writes to the notebook with this key in every way that an effect can.
#[derive(Command)]
#[command(reply = ())]
struct Spread(String);

#[derive(Command)]
#[command(reply = ())]
struct Arrived(Outcome<Note>);

impl From<Outcome<Note>> for Arrived {
    fn from(outcome: Outcome<Note>) -> Self {
        Self(outcome)
    }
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

impl Handle<Note> for Notebook {
    fn handle(&self, _: &Vec<String>, Note(text): Note, _: &Context) -> Effect<Self, usize> {
        Self::persist(Noted(text)).reply(Vec::len)
    }
}

impl Handle<Read> for Notebook {
    fn handle(&self, notes: &Vec<String>, _: Read, _: &Context) -> Effect<Self, Vec<String>> {
        Effect::reply(notes.clone())
    }
}

impl Handle<Who> for Notebook {
    fn handle(
        &self,
        _: &Vec<String>,
        _: Who,
        cx: &Context,
    ) -> Effect<Self, (String, String, Option<String>)> {
        Effect::reply((cx.tenant().to_string(), cx.key().to_owned(), cx.idempotency_key()))
    }
}

impl Handle<Spread> for Notebook {
    fn handle(&self, _: &Vec<String>, Spread(key): Spread, _: &Context) -> Effect<Self, ()> {
        Effect::nothing()
            .deliver_then::<Self, _, Arrived>(&key, note("delivered"))
            .send::<Self, _>(&key, note("sent"))
            .remind_after("later", Duration::from_secs(1), note("reminded"))
            .then(async move |cx: SideEffectContext| {
                cx.entity::<Self>(&key)?.ask(note("asked")).await?;
                Ok(())
            })
            .no_reply()
    }
}

impl Handle<Arrived> for Notebook {
    fn handle(&self, _: &Vec<String>, Arrived(it): Arrived, _: &Context) -> Effect<Self, ()> {
        Self::persist(Noted(format!("arrived at {}", it.by()))).no_reply()
    }
}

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
    tokio::time::sleep(Duration::from_secs(5)).await;
}
