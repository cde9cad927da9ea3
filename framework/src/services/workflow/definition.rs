//! The trait that an application implements for a workflow.

use std::time::Duration;

use super::flow::Flow;
use crate::{codec::command::Command, entity::settings::EntitySettings};

/// A durable async function. The implementing type is its input, and the type's
/// [reply](Command::Reply) is its output.
///
/// Register it with [`NodeBuilder::workflow`](crate::NodeBuilder::workflow).
///
/// [`run`](Self::run) is replayed from the start for each new event, so it must make the same steps
/// when it gets the same results. It may await only the steps of its [`Flow`], in any combination
/// of `join` and `select`. A run whose function does otherwise, or panics, is quarantined.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use duractor::{
///     Command,
///     workflow::{Flow, StepError, Workflow},
/// };
///
/// #[derive(Command)]
/// #[command(reply = ())]
/// struct SendEmail(String);
///
/// #[derive(Command)]
/// #[command(reply = Result<(), StepError>)]
/// struct Welcome {
///     address: String,
/// }
///
/// impl Workflow for Welcome {
///     const KIND: &'static str = "welcome";
///     type Activities = (SendEmail,);
///     type Signals = ();
///
///     async fn run(self, flow: Flow) -> Result<(), StepError> {
///         flow.sleep(Duration::from_secs(3 * 86_400)).await?;
///         flow.call(SendEmail(self.address)).await
///     }
/// }
/// ```
pub trait Workflow: Command {
    /// The name of the entity kind that stores the runs. See
    /// [`EventSourced::KIND`](crate::EventSourced::KIND).
    const KIND: &'static str;
    /// The activities that the function [calls](Flow::call), as a tuple.
    type Activities: CommandList;
    /// The signals that the function [awaits](Flow::signal), as a tuple.
    type Signals: CommandList;

    /// Runs the workflow. The future does not have to be `Send`.
    fn run(self, flow: Flow) -> impl Future<Output = Self::Reply>;

    /// Returns the settings of the entity kind. By default a run leaves memory after 10 s without
    /// work. Regardless of these settings, the kind is not multi-site and has state version 1.
    fn settings() -> EntitySettings {
        EntitySettings::default().idle_timeout(Duration::from_secs(10))
    }
}

/// A tuple of up to 24 [`Command`] types, which may be empty.
pub trait CommandList {
    /// The commands' names.
    #[doc(hidden)]
    const NAMES: &'static [&'static str];

    /// Passes each command type to the visitor.
    #[doc(hidden)]
    fn visit(visitor: &mut impl Visitor);
}

/// An operation on each type of a [`CommandList`].
pub trait Visitor {
    fn visit<C: Command>(&mut self);
}

/// Implements `CommandList` for tuples of every size up to the length of the list.
macro_rules! command_lists {
    ($($first:ident $($rest:ident)*)?) => {
        impl<$($first: Command, $($rest: Command),*)?> CommandList for ($($first, $($rest,)*)?) {
            const NAMES: &'static [&'static str] = &[$($first::NAME, $($rest::NAME),*)?];

            fn visit(_visitor: &mut impl Visitor) {
                $(_visitor.visit::<$first>(); $(_visitor.visit::<$rest>();)*)?
            }
        }
        $(command_lists!($($rest)*);)?
    };
}

command_lists!(A B C D E F G H I J K L M N O P Q R S T U V W X);
