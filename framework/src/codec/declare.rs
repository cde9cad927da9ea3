//! The shapes that an application's types declare.

use serde::de::DeserializeOwned;

use super::{
    catalog::{Declared, Key, Role, Subject},
    command::{Command, ReplyUpcasts},
    shape::{Shape, layout::Layout},
};

/// The description of a command and its reply.
#[derive(Clone, Copy)]
pub struct CommandLayout {
    pub(crate) name: &'static str,
    pub(crate) version: u16,
    reply_version: u16,
    layouts: fn() -> Vec<Layout>,
    reply: fn() -> Shape,
    old_replies: fn(&mut OldReplies),
}

/// The versions and shapes of a command's earlier reply types.
struct OldReplies(Vec<(u16, Shape)>);

impl<R> ReplyUpcasts<R> for OldReplies {
    fn add<Old: DeserializeOwned>(&mut self, version: u16, _: impl Fn(Old) -> R) {
        self.0.push((version, Shape::of::<Old>()));
    }
}

impl CommandLayout {
    pub(crate) fn of<C: Command>() -> Self {
        let name = C::NAME;
        let version = C::VERSION;
        let reply_version = C::REPLY_VERSION;
        let (layouts, reply, old_replies) = (C::layouts, Shape::of::<C::Reply>, C::reply_upcasts);
        Self { name, version, reply_version, layouts, reply, old_replies }
    }

    /// Returns the shapes of the command's versions and of its reply.
    pub(crate) fn declare(&self, kind: &str) -> Vec<Declared> {
        let subject = |name, version| Subject::Command { name, version };
        let mut all = payloads(kind, &(self.layouts)(), subject, Role::Payload);
        let reply = |version, shape, role| {
            declared(kind, Subject::Reply { name: self.name.to_owned(), version }, shape, role)
        };
        let mut old = OldReplies(Vec::new());
        (self.old_replies)(&mut old);
        all.extend(old.0.into_iter().map(|(version, shape)| reply(version, shape, Role::OldReply)));
        all.push(reply(self.reply_version, (self.reply)(), Role::Payload));
        all
    }
}

/// Returns the shapes of all versions of these events.
pub(crate) fn events(kind: &str, layouts: &[Layout], role: Role) -> Vec<Declared> {
    payloads(kind, layouts, |name, version| Subject::Event { name, version }, role)
}

pub(crate) fn declared(kind: &str, subject: Subject, shape: Shape, role: Role) -> Declared {
    Declared { key: Key { kind: kind.to_owned(), subject }, shape, role, history: None }
}

fn payloads(
    kind: &str,
    layouts: &[Layout],
    subject: fn(String, u16) -> Subject,
    role: Role,
) -> Vec<Declared> {
    let shapes = layouts.iter().flat_map(|layout| {
        let subject = move |version| subject(layout.name.to_owned(), version);
        layout.shapes().map(move |(version, shape)| declared(kind, subject(version), shape, role))
    });
    shapes.collect()
}
