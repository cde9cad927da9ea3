//! Tracing of a type's shape, with one [probe](super::probe) for each of its parts.

use std::panic::{AssertUnwindSafe, catch_unwind};

use serde::de::DeserializeOwned;

use super::{
    model::{Definition, Member, Shape, Type},
    probe::{Attempt, Entry, Found, Layer, Names, Probe, Step, entry},
    samples::Choices,
};

/// The most attempts to get past the earlier elements of a tuple.
const MAX_ATTEMPTS: usize = 500;

impl Shape {
    /// Returns the shape of a type.
    ///
    /// One thing cannot be traced: in a tuple or a tuple variant, the elements after one that
    /// accepts only unusual values, such as a string in a format of its own. They are shown as `?`.
    /// Named fields have no such limit.
    #[must_use]
    pub fn of<T: DeserializeOwned>() -> Self {
        Self::traced(entry::<T>)
    }

    pub(super) fn traced(entry: Entry) -> Self {
        let mut tracer = Tracer::default();
        let root = tracer.trace(entry);
        tracer.finish(root, false)
    }
}

/// The definitions shared by the types of one shape.
#[derive(Default)]
pub(super) struct Tracer {
    types: Vec<(Found, Type)>,
    path: Vec<Step>,
    /// The unnamed types on the path since the last named one.
    unnamed: Vec<Found>,
}

/// The result of a probe that reached the end of its path.
struct Reached {
    found: Found,
    choices: Choices,
    member: Option<u64>,
}

impl Tracer {
    pub(super) fn trace(&mut self, entry: Entry) -> Type {
        let reached = self.probe(entry, &Choices::default());
        reached.map_or(Type::Unknown, |reached| self.expand(entry, reached))
    }

    pub(super) fn finish(self, root: Type, sorted: bool) -> Shape {
        let define = |(found, ty): (Found, Type)| Definition {
            name: found.name.unwrap_or("Self").to_owned(),
            ty,
        };
        Shape { root, types: self.types.into_iter().map(define).collect(), sorted }
    }

    fn probe(&self, entry: Entry, choices: &Choices) -> Option<Reached> {
        let mut choices = choices.clone();
        for _ in 0..MAX_ATTEMPTS {
            let mut attempt = Attempt::new(choices);
            // A type may panic on a sample that it does not expect.
            let _ = catch_unwind(AssertUnwindSafe(|| entry(Probe::new(&mut attempt, &self.path))));
            choices = attempt.choices;
            if let Some(found) = attempt.found {
                return Some(Reached { found, choices, member: attempt.member });
            }
            if !choices.advance() {
                break;
            }
        }
        None
    }

    /// Returns the type that a probe found, tracing its parts unless it is already defined.
    fn expand(&mut self, entry: Entry, Reached { found, choices, .. }: Reached) -> Type {
        if let Layer::Leaf(ty) = found.layer {
            return ty;
        }
        if let Some(index) = self.types.iter().position(|(known, _)| *known == found) {
            return Type::Ref(index);
        }
        // A transparent type can contain itself without a name in between.
        if found.name.is_none() && !self.unnamed.contains(&found) {
            self.unnamed.push(found.clone());
            let ty = self.layer(entry, found.layer, &choices);
            self.unnamed.pop();
            return ty;
        }
        let index = self.types.len();
        let unnamed = std::mem::take(&mut self.unnamed);
        self.types.push((found.clone(), Type::Unknown));
        self.types[index].1 = self.layer(entry, found.layer, &choices);
        self.unnamed = unnamed;
        Type::Ref(index)
    }

    fn layer(&mut self, entry: Entry, layer: Layer, choices: &Choices) -> Type {
        let mut part = |index| {
            let part = self.part(entry, Step { index, by_name: false }, choices);
            part.map_or(Type::Unknown, |(ty, _)| ty)
        };
        match layer {
            Layer::Leaf(ty) => ty,
            Layer::Option => Type::Option(Box::new(part(0))),
            Layer::Seq => Type::Seq(Box::new(part(0))),
            Layer::Map => Type::Map(Box::new(part(0)), Box::new(part(1))),
            Layer::Newtype => part(0),
            Layer::Tuple(len) => Type::Tuple((0..len).map(part).collect()),
            Layer::Struct(names) => Type::Struct(self.members(entry, names, choices)),
            Layer::Enum(names) => Type::Enum(self.members(entry, names, choices)),
        }
    }

    /// Traces one part of the current type. Also returns the number that identifies it as a member.
    fn part(&mut self, entry: Entry, step: Step, choices: &Choices) -> Option<(Type, Option<u64>)> {
        self.path.push(step);
        let reached = self.probe(entry, choices);
        let part = reached.map(|reached| (reached.member, self.expand(entry, reached)));
        self.path.pop();
        part.map(|(member, ty)| (ty, member))
    }

    fn members(&mut self, entry: Entry, names: Names, choices: &Choices) -> Vec<Member> {
        let mut members = Vec::<Member>::new();
        let mut previous = None;
        for (index, name) in names.iter().enumerate() {
            // A hand-written implementation may accept only positions.
            let (ty, member) = [true, false]
                .into_iter()
                .find_map(|by_name| self.part(entry, Step { index, by_name }, choices))
                .unwrap_or((Type::Unknown, None));
            match members.last_mut() {
                Some(last) if member.is_some() && member == previous => {
                    last.aliases.push((*name).to_owned());
                }
                _ => members.push(Member::new(name, ty)),
            }
            previous = member;
        }
        members
    }
}
