//! Results of a test step.

use std::{
    cell::{OnceCell, RefCell},
    ops::Deref,
};

use duractor::{
    AskError, Command, EventSourced, Handle, Seq, Timestamp,
    testing::{Kept, delivery, is_deletion, reminder},
};
use duractor_journal::EventRecord;
use tokio::sync::oneshot;

/// What happened to the entity during one step, such as running a command or advancing time.
pub struct StepResult<E: EventSourced> {
    pub(super) events: Vec<E::Event>,
    pub(super) records: Vec<EventRecord>,
    pub(super) before: Result<E::State, String>,
    pub(super) after: Result<E::State, String>,
    pub(super) revision: Seq,
    pub(super) active: bool,
}

impl<E: EventSourced> StepResult<E> {
    /// Returns the events written, decoded from the journal.
    #[must_use]
    pub fn events(&self) -> &[E::Event] {
        &self.events
    }

    /// Returns the [deliveries](duractor::Effect::deliver) of command `C` to entities of kind `F`,
    /// in order and with their target keys. They are read from the journal, whether or not they
    /// have arrived.
    ///
    /// # Panics
    ///
    /// Panics if a command fails to decode.
    #[must_use]
    #[track_caller]
    pub fn deliveries<F: Handle<C>, C: Command>(&self) -> Vec<(String, C)> {
        let all = self.records.iter().filter_map(delivery);
        let of = all.filter(|(to, (command, _, _))| to.kind() == F::KIND && command == C::NAME);
        of.map(|(to, kept)| (to.local_key().to_owned(), decoded(&kept))).collect()
    }

    /// Returns the name, due time and command of each [reminder](duractor::Effect::remind_at) that
    /// was set with command `C`.
    ///
    /// # Panics
    ///
    /// Panics if a command fails to decode.
    #[must_use]
    #[track_caller]
    pub fn reminders<C: Command>(&self) -> Vec<(String, Timestamp, C)>
    where
        E: Handle<C>,
    {
        let all = self.records.iter().filter_map(reminder);
        let of = all.filter(|(_, _, (command, _, _))| command == C::NAME);
        of.map(|(name, due, kept)| (name, due, decoded(&kept))).collect()
    }

    /// Returns the input of each [call](duractor::Effect::call) that was made to the activity `A`.
    ///
    /// # Panics
    ///
    /// Panics if an input fails to decode.
    #[must_use]
    #[track_caller]
    pub fn calls<A: Command>(&self) -> Vec<A> {
        let all = self.records.iter().filter_map(duractor::testing::call);
        all.filter(|(command, _, _)| command == A::NAME).map(|kept| decoded(&kept)).collect()
    }

    /// Returns whether the entity was [deleted](duractor::Effect::delete) during the step.
    #[must_use]
    pub fn deleted(&self) -> bool {
        self.records.iter().any(is_deletion)
    }

    /// Returns the journal records of these events and of the framework's own events, with name,
    /// version, payload, tags, time and request.
    #[must_use]
    pub fn records(&self) -> &[EventRecord] {
        &self.records
    }

    /// Returns the state after the step. If the entity is not in memory, this is the state that its
    /// next recovery will produce.
    ///
    /// The value is a copy, decoded from the state's encoding.
    ///
    /// # Panics
    ///
    /// Panics if the entity has no state because it cannot be recovered.
    /// [`try_state`](Self::try_state) returns the reason instead.
    #[must_use]
    #[track_caller]
    pub fn state(&self) -> &E::State {
        match &self.after {
            Ok(state) => state,
            Err(reason) => panic!(
                "the entity has no state: {reason}.\nIf the test expects that, use `try_state`."
            ),
        }
    }

    /// Returns the state after the step.
    ///
    /// # Errors
    ///
    /// Returns a description of why there is no state, for example because the entity is
    /// quarantined.
    pub fn try_state(&self) -> Result<&E::State, &str> {
        self.after.as_ref().map_err(String::as_str)
    }

    /// Returns the state before the step.
    ///
    /// # Panics
    ///
    /// See [`state`](Self::state).
    #[must_use]
    #[track_caller]
    pub fn state_before(&self) -> &E::State {
        match &self.before {
            Ok(state) => state,
            Err(reason) => panic!("the entity had no state before this step: {reason}."),
        }
    }

    /// Returns the sequence number of the entity's newest event.
    #[must_use]
    pub fn revision(&self) -> Seq {
        self.revision
    }

    /// Returns whether the entity was in memory after the step. It is not in memory before its
    /// first command, after passivation, between a failure and the next command, or while
    /// quarantined.
    #[must_use]
    pub fn is_active(&self) -> bool {
        self.active
    }
}

#[track_caller]
fn decoded<C: Command>((_, version, payload): &Kept) -> C {
    match C::decode(*version, payload) {
        Ok(command) => command,
        Err(error) => panic!("failed to decode the stored command {}: {error}", C::schema()),
    }
}

/// The result of running a command: its reply, and everything in [`StepResult`].
pub struct CommandResult<E: EventSourced, C: Command> {
    pub(super) happened: StepResult<E>,
    pub(super) reply_rx: RefCell<oneshot::Receiver<Result<C::Reply, AskError>>>,
    pub(super) reply: OnceCell<Result<C::Reply, AskError>>,
}

impl<E: EventSourced, C: Command> Deref for CommandResult<E, C> {
    type Target = StepResult<E>;

    fn deref(&self) -> &StepResult<E> {
        &self.happened
    }
}

impl<E: EventSourced, C: Command> CommandResult<E, C> {
    /// Returns the command's reply or error, or `None` if it is still pending. A stashed command
    /// completes in a later step.
    pub fn answer(&self) -> Option<Result<&C::Reply, &AskError>> {
        if self.reply.get().is_none() {
            let reply = self.reply_rx.borrow_mut().try_recv().ok()?;
            // Cannot fail: the cell was empty above and is not shared.
            let _ = self.reply.set(reply);
        }
        self.reply.get().map(Result::as_ref)
    }

    /// Returns whether the command is stashed and has no reply yet.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.answer().is_none()
    }

    /// Returns the reply.
    ///
    /// # Panics
    ///
    /// Panics if the command failed or is still pending.
    #[must_use]
    #[track_caller]
    pub fn reply(&self) -> &C::Reply {
        match self.answer() {
            Some(Ok(reply)) => reply,
            Some(Err(error)) => panic!(
                "{} failed instead of replying: {error}.\nIf the test expects that, use `error`.",
                C::schema()
            ),
            None => panic!("{}", pending_message::<C>()),
        }
    }

    /// Returns the error that the caller received.
    ///
    /// # Panics
    ///
    /// Panics if the command succeeded or is still pending.
    #[must_use]
    #[track_caller]
    pub fn error(&self) -> &AskError {
        match self.answer() {
            Some(Err(error)) => error,
            Some(Ok(_)) => panic!(
                "{} returned a reply, not an error.\nA rejection by the entity's own rules is \
                 also a reply: use `reply`.",
                C::schema()
            ),
            None => panic!("{}", pending_message::<C>()),
        }
    }
}

fn pending_message<C: Command>() -> String {
    format!(
        "{} has no reply yet: the entity has stashed it, or it waits for a call or a lookup.\n\
         Keep the result of `run`, run a command that unstashes it or call `advance`, and read \
         the result again; or check `is_waiting`.",
        C::schema()
    )
}
