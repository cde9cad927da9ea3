//! The commands that a run accepts, which depend on its workflow's activities and signals.

use std::{
    any::{Any, TypeId},
    marker::PhantomData,
};

use super::{
    commands::{
        Adopt, Answered, Cancel, CancelChild, ChildEnded, Dismiss, Expire, Promise, ReadProgress,
        Resume, Signal, Start, Status, Terminate, TerminateChild,
    },
    definition::{CommandList, Visitor, Workflow},
    run::Run,
    update::Update,
};
use crate::{
    codec::{Schema, command::Command, declare::CommandLayout},
    entity::{
        activity_result::{Finished, Resumed},
        effect::Handle,
        event_sourced::CommandSet,
    },
};

/// A command that a run accepts.
struct Accepted {
    id: TypeId,
    schema: Schema,
    layout: fn() -> CommandLayout,
    door: fn(&str) -> Option<Box<dyn Any>>,
}

/// A visitor that lists the commands of `Run<W>`.
struct Listing<W> {
    commands: Vec<Accepted>,
    /// The activities, whose replies are stored in the history.
    activities: Vec<fn() -> CommandLayout>,
    is_signal: bool,
    workflow: PhantomData<W>,
}

impl<W: Workflow> Listing<W> {
    fn new() -> Self {
        let (commands, activities) = (Vec::with_capacity(32), Vec::new());
        let mut listing = Self { commands, activities, is_signal: false, workflow: PhantomData };
        listing.add::<Start<W>>();
        listing.add::<Cancel>();
        listing.add::<Status<W>>();
        listing.add::<Resume>();
        listing.add::<Answered>();
        listing.add::<Terminate>();
        listing.add::<Adopt>();
        listing.add::<CancelChild>();
        listing.add::<ChildEnded>();
        listing.add::<Expire>();
        listing.add::<ReadProgress>();
        listing.add::<TerminateChild>();
        listing.add::<Dismiss>();
        W::Activities::visit(&mut listing);
        listing.is_signal = true;
        W::Signals::visit(&mut listing);
        listing
    }

    fn add<C: Command>(&mut self)
    where
        Run<W>: Handle<C>,
    {
        self.commands.push(Accepted {
            id: TypeId::of::<C>(),
            schema: C::schema(),
            layout: CommandLayout::of::<C>,
            door: <(C,) as CommandSet<Run<W>>>::door,
        });
    }
}

impl<W: Workflow> Visitor for Listing<W> {
    fn visit<C: Command>(&mut self) {
        if self.is_signal {
            self.add::<Update<C>>();
            self.add::<Resumed<Update<C>, Promise>>();
            return self.add::<Signal<C>>();
        }
        self.add::<Finished<C>>();
        self.activities.push(CommandLayout::of::<C>);
    }
}

impl<W: Workflow> CommandSet<Self> for Run<W> {
    fn contains(command: TypeId) -> bool {
        Listing::<W>::new().commands.iter().any(|it| it.id == command)
    }

    fn schemas() -> Vec<Schema> {
        Listing::<W>::new().commands.iter().map(|it| it.schema).collect()
    }

    fn layouts() -> Vec<CommandLayout> {
        let Listing { commands, activities, .. } = Listing::<W>::new();
        commands.iter().map(|it| it.layout).chain(activities).map(|layout| layout()).collect()
    }

    fn door(name: &str) -> Option<Box<dyn Any>> {
        Listing::<W>::new().commands.iter().find_map(|it| (it.door)(name))
    }
}
