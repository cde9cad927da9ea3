//! The trait that an application implements for a workflow.

use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};

use super::{
    flow::{Flow, encode},
    record::{Action, MAX_VALUE_BYTES},
    step::Step,
    steps::Work,
};
use crate::{
    codec::command::{Command, decode_reply},
    entity::settings::EntitySettings,
};

/// A durable async function. The implementing type is its input, and the type's
/// [reply](Command::Reply) is its output.
///
/// Register it with [`NodeBuilder::workflow`](crate::NodeBuilder::workflow).
///
/// [`run`](Self::run) is replayed from the start after a recovery, so it must make the same steps
/// when it gets the same results. It may await only the steps of its [`Flow`], in any combination
/// of `join` and `select`. A run whose function does otherwise, uses Tokio's timers, spawns a task or
/// panics is quarantined.
///
/// `select!` starts its async blocks in random order. If two of them are boxed, and begin with an
/// equal step or the same signal on one line of a shared helper function, add `biased;`.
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
    /// How long after its end a run is [deleted](crate::Effect::delete), so that its key can be
    /// started again. By default it is kept. A change does not affect runs that have ended.
    const RETENTION: Option<Duration> = None;

    /// Runs the workflow. The future does not have to be `Send`.
    fn run(self, flow: Flow) -> impl Future<Output = Self::Reply>;

    /// Returns the settings of the entity kind. By default a run leaves memory after 10 s without
    /// work. Regardless of these settings, the kind is not multi-site, has state version 1, and has
    /// room in its outbox for every step, and in its mailbox for every update.
    fn settings() -> EntitySettings {
        EntitySettings::default().idle_timeout(Duration::from_secs(10))
    }
}

/// A [`Workflow`] that reports its progress with [`Flow::set_progress`]. Callers read it with
/// [`EntityRef::progress`](crate::EntityRef::progress).
pub trait Progress: Workflow {
    /// The progress value. It is stored as JSON, and may have 1 MB.
    type Value: Serialize + DeserializeOwned;
}

impl Flow {
    /// Starts another workflow under this key, in the same tenant, and returns its output.
    ///
    /// A [cancellation](super::Cancel) is passed on to the child, even if that begins later, if its
    /// step was dropped, or if the run has [continued](Self::continue_as_new) since. Only a
    /// [`shield`](Self::shield) prevents that. The child is also cancelled by a
    /// [`timeout`](Self::timeout) and when the parent ends, and is terminated with the parent. A
    /// [close policy](Self::with_close_policy) changes that.
    ///
    /// The step fails with [`AlreadyStarted`](super::StepError::AlreadyStarted),
    /// [`ChildTerminated`](super::StepError::ChildTerminated) or
    /// [`Undelivered`](super::StepError::Undelivered).
    #[track_caller]
    pub fn child<W: Workflow>(&self, key: &str, input: W) -> Step<W::Reply> {
        let (what, to) = ((Action::Child, W::KIND), (W::KIND, key));
        self.deliver(what, to, encode(&input), Work::Child, |_, reply| decode_reply::<W>(reply))
    }

    /// Ends the function, and runs it again under the same key with this input and an empty history.
    /// The future never completes. `W` must be the run's own workflow.
    ///
    /// The new function has the signals that this one has not taken, its cancellation, its parent
    /// and its progress. Compensations are dropped. Unfinished calls, commands and children
    /// continue, but their results are dropped. A cancellation or the run's end still reaches them.
    ///
    /// The events of earlier histories remain stored, unless the workflow's
    /// [settings](Workflow::settings) have [`delete_events`](EntitySettings::delete_events).
    pub async fn continue_as_new<W: Workflow>(&self, input: W) -> W::Reply {
        self.continue_with(W::KIND, encode(&input)).await
    }

    /// Sets the value that callers read with [`progress`](crate::EntityRef::progress). `W` must be
    /// the run's own workflow. This is not a step, so a later release may add or remove it.
    pub fn set_progress<W: Progress>(&self, value: &W::Value) {
        if !self.execution.borrow().is_live {
            return;
        }
        let json = serde_json::to_string(value);
        let execution = &mut *self.execution.borrow_mut();
        let problem = match json {
            _ if W::KIND != execution.id.kind() => format!("is that of the workflow {}", W::KIND),
            Ok(json) if json.len() <= MAX_VALUE_BYTES => return execution.progress = Some(json),
            Ok(_) => format!("exceeds the limit of {MAX_VALUE_BYTES} bytes"),
            Err(_) => "cannot be serialized as JSON".to_owned(),
        };
        execution.fail(format!("the workflow's progress {problem}"), None);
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
