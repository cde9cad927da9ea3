//! The shapes that an application's types declare.

use super::{
    catalog::{Declared, Key, Role, Subject},
    command::Command,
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
}

impl CommandLayout {
    pub(crate) fn of<C: Command>() -> Self {
        let name = C::NAME;
        let version = C::VERSION;
        let reply_version = C::REPLY_VERSION;
        Self { name, version, reply_version, layouts: C::layouts, reply: Shape::of::<C::Reply> }
    }

    /// Returns the shapes of the command's versions and of its reply.
    pub(crate) fn declare(&self, kind: &str) -> Vec<Declared> {
        let subject = |name, version| Subject::Command { name, version };
        let mut all = payloads(kind, &(self.layouts)(), subject, Role::Payload);
        let subject = Subject::Reply { name: self.name.to_owned(), version: self.reply_version };
        all.push(declared(kind, subject, (self.reply)(), Role::Payload));
        all
    }
}

/// Returns the shapes of all versions of these events.
pub(crate) fn events(kind: &str, layouts: &[Layout], role: Role) -> Vec<Declared> {
    payloads(kind, layouts, |name, version| Subject::Event { name, version }, role)
}

pub(crate) fn declared(kind: &str, subject: Subject, shape: Shape, role: Role) -> Declared {
    Declared { key: Key { kind: kind.to_owned(), subject }, shape, role }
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
