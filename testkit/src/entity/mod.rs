//! A test kit for testing an entity in a plain `#[test]`, without disks, sockets or real waiting.
//!
//! ```
//! use duractor::{Command, Context, Effect, Event, EventSourced, Handle, Persist};
//! use duractor_testkit::EntityTestKit;
//! # #[derive(Event, Debug, PartialEq)]
//! # enum Changed { Added { by: i64 } }
//! # #[derive(Command)]
//! # #[command(reply = i64)]
//! # struct Add { by: i64 }
//! # #[derive(Command)]
//! # #[command(reply = i64)]
//! # struct Get;
//! # struct Counter;
//! # impl EventSourced for Counter {
//! #     const KIND: &'static str = "counter";
//! #     type State = i64;
//! #     type Event = Changed;
//! #     type Commands = (Add, Get);
//! #     fn apply(state: &mut i64, event: &Changed) { let Changed::Added { by } = event; *state += by; }
//! # }
//! # impl Handle<Add> for Counter {
//! #     fn handle(&self, _: &i64, add: Add, _: &Context) -> Effect<Self, i64> {
//! #         Self::persist(Changed::Added { by: add.by }).reply(|state| *state)
//! #     }
//! # }
//! # impl Handle<Get> for Counter {
//! #     fn handle(&self, state: &i64, _: Get, _: &Context) -> Effect<Self, i64> { Effect::reply(*state) }
//! # }
//!
//! // With `#[test]` before it.
//! fn adding() {
//!     let mut kit = EntityTestKit::new(Counter);
//!     let ran = kit.run(Add { by: 2 });
//!     assert_eq!(ran.events(), [Changed::Added { by: 2 }]);
//!     assert_eq!(ran.state(), &2);
//!     assert_eq!(ran.reply(), &2);
//!
//!     kit.restart();
//!     assert_eq!(kit.run(Get).reply(), &2);
//! }
//! # adding();
//! ```
//!
//! The entity runs on a real [`Node`](duractor::Node), with the production mailbox, speculative
//! pipeline, recovery, snapshots and passivation. Only the node's environment is simulated: the
//! journal and snapshots are in memory, randomness is derived from a seed, and the test controls
//! the clock. Tests are therefore deterministic.
//!
//! # Steps
//!
//! A test is a sequence of steps. Each step returns once all of its consequences have happened:
//!
//! | step | action |
//! |---|---|
//! | [`run`](EntityTestKit::run) | runs a command; [`run_with`](EntityTestKit::run_with) adds a request id, an expected revision or a timeout; [`run_on`](EntityTestKit::run_on) targets another entity |
//! | [`advance`](EntityTestKit::advance) | advances virtual time |
//! | [`restart`](EntityTestKit::restart), [`crash`](EntityTestKit::crash) | stops the node, gracefully or abruptly, and restarts it from the stored data |
//!
//! A step returns a [`StepResult`] with the events written, the state before and after, and whether
//! the entity is still in memory. [`CommandResult`] adds the reply. All of these are decoded from
//! the stored or transmitted bytes, so a test sees what a recovery, a retry or another node would
//! see.
//!
//! # Checks
//!
//! After each step the kit runs [checks](Check) that are tedious to write and easy to forget. A
//! step panics if an event, the state, the command or the reply does not survive an encoding round
//! trip, or if recovery would not reproduce the in-memory state. The message says what differs and
//! how to fix it. The checks do not affect what the test sees, because they recover the entity on a
//! separate node. [`without`](EntityTestKitBuilder::without) disables a check.
//!
//! The checks compare encoded values, so they do not see a `#[serde(skip)]` field.
//! [`compare_states`](EntityTestKitBuilder::compare_states) detects such a field in the state with
//! `==`, and [`recover_each_time`](EntityTestKitBuilder::recover_each_time) shows how handlers
//! behave without it. The kit cannot know what an upcast should produce: pass old bytes to
//! [`given_stored`](EntityTestKitBuilder::given_stored) and assert the result, or use
//! [`golden`](duractor::golden()).
//!
//! # Example: an account with limits
//!
//! ```
//! use duractor::{
//!     Command, Context, Effect, EntitySettings, Event, EventSourced, Handle, Persist, RequestId,
//!     CommitStatus, golden,
//! };
//! use duractor_testkit::entity::{EntityTestKit, Fail};
//! use serde::{Deserialize, Serialize};
//! use std::time::Duration;
//!
//! #[derive(Event, Debug, PartialEq)]
//! enum Moved {
//!     Deposited { cents: u64 },
//!     Withdrawn { cents: u64 },
//!     Blocked,
//! }
//!
//! #[derive(Default, Debug, PartialEq, Serialize, Deserialize)]
//! struct Balance {
//!     cents: u64,
//!     blocked: bool,
//! }
//!
//! #[derive(Debug, PartialEq, Serialize, Deserialize)]
//! enum Rejected {
//!     NotEnough { cents: u64 },
//!     Blocked,
//! }
//!
//! #[derive(Command)]
//! #[command(reply = u64)]
//! struct Deposit { cents: u64 }
//!
//! #[derive(Command)]
//! #[command(reply = Result<u64, Rejected>)]
//! struct Withdraw { cents: u64 }
//!
//! /// Blocks the account after this many days, unless the timer is cancelled first.
//! #[derive(Command)]
//! #[command(reply = ())]
//! struct BlockAfter { days: u64 }
//!
//! #[derive(Command)]
//! #[command(reply = ())]
//! struct Block;
//!
//! struct Account;
//!
//! impl EventSourced for Account {
//!     const KIND: &'static str = "account";
//!     type State = Balance;
//!     type Event = Moved;
//!     type Commands = (Deposit, Withdraw, BlockAfter, Block);
//!
//!     fn apply(state: &mut Balance, event: &Moved) {
//!         match event {
//!             Moved::Deposited { cents } => state.cents += cents,
//!             Moved::Withdrawn { cents } => state.cents -= cents,
//!             Moved::Blocked => state.blocked = true,
//!         }
//!     }
//!
//!     fn settings(&self) -> EntitySettings {
//!         EntitySettings::default().snapshot_every(100)
//!     }
//! }
//!
//! impl Handle<Withdraw> for Account {
//!     fn handle(
//!         &self,
//!         state: &Balance,
//!         Withdraw { cents }: Withdraw,
//!         _: &Context,
//!     ) -> Effect<Self, Result<u64, Rejected>> {
//!         if state.blocked {
//!             return Effect::reply(Err(Rejected::Blocked));
//!         }
//!         if cents > state.cents {
//!             return Effect::reply(Err(Rejected::NotEnough { cents: state.cents }));
//!         }
//!         Self::persist(Moved::Withdrawn { cents }).reply(|state| Ok(state.cents))
//!     }
//! }
//! # impl Handle<Deposit> for Account {
//! #     fn handle(&self, _: &Balance, deposit: Deposit, _: &Context) -> Effect<Self, u64> {
//! #         Self::persist(Moved::Deposited { cents: deposit.cents }).reply(|state| state.cents)
//! #     }
//! # }
//! # impl Handle<BlockAfter> for Account {
//! #     fn handle(&self, _: &Balance, block: BlockAfter, _: &Context) -> Effect<Self, ()> {
//! #         let after = Duration::from_secs(block.days * 24 * 60 * 60);
//! #         Effect::nothing().timer("block", after, Block).no_reply()
//! #     }
//! # }
//! # impl Handle<Block> for Account {
//! #     fn handle(&self, _: &Balance, _: Block, _: &Context) -> Effect<Self, ()> {
//! #         Self::persist(Moved::Blocked).no_reply()
//! #     }
//! # }
//! // The handlers for Deposit, BlockAfter and Block are similar and omitted here.
//!
//! fn with_money() -> EntityTestKit<Account> {
//!     let given = [Moved::Deposited { cents: 500 }];
//!     EntityTestKit::builder(Account).given_events(given).start()
//! }
//!
//! fn overdraft_is_rejected() {
//!     let mut kit = with_money();
//!     let result = kit.run(Withdraw { cents: 501 });
//!     assert_eq!(result.reply(), &Err(Rejected::NotEnough { cents: 500 }));
//!     assert_eq!(result.events(), []);
//!     assert_eq!(result.state(), result.state_before());
//! }
//!
//! fn retry_takes_effect_once() {
//!     let mut kit = with_money();
//!     let id = RequestId::new("withdrawal-17").unwrap();
//!     // The first attempt stores its event, but the acknowledgement is lost.
//!     kit.fail_next(1, Fail::LostAck);
//!     let result = kit.run_with(Withdraw { cents: 200 }, |ask| ask.request_id(id.clone()));
//!     assert_eq!(result.error().commit_status(), CommitStatus::Unknown);
//!     kit.restart();
//!     let result = kit.run_with(Withdraw { cents: 200 }, |ask| ask.request_id(id));
//!     assert_eq!(result.reply(), &Ok(300));
//!     assert_eq!(result.state().cents, 300);
//! }
//!
//! fn blocks_after_thirty_days() {
//!     let mut kit = with_money();
//!     kit.run(BlockAfter { days: 30 });
//!     let step = kit.advance(Duration::from_secs(30 * 24 * 60 * 60));
//!     assert_eq!(step.events(), [Moved::Blocked]);
//!     assert_eq!(kit.run(Withdraw { cents: 1 }).reply(), &Err(Rejected::Blocked));
//! }
//!
//! fn event_encoding_is_stable() {
//!     golden(&[
//!         (&[Moved::Deposited { cents: 500 }], "Deposited", 1, "f403"),
//!         (&[Moved::Withdrawn { cents: 500 }], "Withdrawn", 1, "f403"),
//!         (&[Moved::Blocked], "Blocked", 1, ""),
//!     ]);
//! }
//! # overdraft_is_rejected();
//! # retry_takes_effect_once();
//! # blocks_after_thirty_days();
//! # event_encoding_is_stable();
//! ```
//!
//! # Fault injection
//!
//! [`fail_next`](EntityTestKit::fail_next) makes the next writes or reads fail; [`Fail`] lists the
//! failure modes. The errors, and the entity's reaction to them, are the same as in production.
//! [`fail_next_attempts`](EntityTestKit::fail_next_attempts) makes the attempts of an
//! [activity](EntityTestKitBuilder::activity) fail or run twice.
//!
//! # Stashed commands, other entities and durable state
//!
//! A stashed command has no reply yet when `run` returns; see
//! [`is_waiting`](CommandResult::is_waiting). Keep the value that `run` returned: once a later step
//! unstashes the command, [`reply`](CommandResult::reply) returns its reply.
//!
//! Entities with [durable state](duractor::DurableState) are tested the same way. Set the initial
//! state with [`given_snapshot`](EntityTestKitBuilder::given_snapshot).
//!
//! Commands that the entity [sends](duractor::Effect::send) go to real entities. Register their
//! kinds with [`with`](EntityTestKitBuilder::with), and inspect them with
//! [`events_of`](EntityTestKit::events_of) and [`state_of`](EntityTestKit::state_of). Side effects
//! ([`then`](duractor::Effect::then)) also run, so give the entity something harmless to call.
//!
//! # Deliveries and reminders
//!
//! [`StepResult`] lists the commands that an effect [delivers](duractor::Effect::deliver) in
//! [`deliveries`](StepResult::deliveries), and the reminders that it sets in
//! [`reminders`](StepResult::reminders). Both are also executed: a delivery to a kind registered
//! with [`with`](EntityTestKitBuilder::with) changes the target entity, and
//! [`advance`](EntityTestKit::advance) fires reminders.
//!
//! ```
//! # use duractor::{Command, Context, Effect, Event, EventSourced, Handle, Persist};
//! # use duractor_testkit::EntityTestKit;
//! # use std::time::Duration;
//! # #[derive(Event, Debug, PartialEq)]
//! # enum Changed { Opened, Closed, Counted }
//! # #[derive(Command)]
//! # #[command(reply = ())]
//! # struct Open;
//! # #[derive(Command, Debug, PartialEq)]
//! # #[command(reply = ())]
//! # struct Close;
//! # #[derive(Command, Debug, PartialEq)]
//! # #[command(reply = ())]
//! # struct Count { by: u32 }
//! # struct Shop;
//! # struct Tally;
//! # impl EventSourced for Shop {
//! #     const KIND: &'static str = "shop";
//! #     type State = bool;
//! #     type Event = Changed;
//! #     type Commands = (Open, Close);
//! #     fn apply(open: &mut bool, event: &Changed) { *open = *event == Changed::Opened; }
//! # }
//! # impl EventSourced for Tally {
//! #     const KIND: &'static str = "tally";
//! #     type State = u32;
//! #     type Event = Changed;
//! #     type Commands = (Count,);
//! #     fn apply(count: &mut u32, _: &Changed) { *count += 1; }
//! # }
//! # impl Handle<Close> for Shop {
//! #     fn handle(&self, _: &bool, _: Close, _: &Context) -> Effect<Self, ()> {
//! #         Self::persist(Changed::Closed).no_reply()
//! #     }
//! # }
//! # impl Handle<Count> for Tally {
//! #     fn handle(&self, _: &u32, _: Count, _: &Context) -> Effect<Self, ()> {
//! #         Self::persist(Changed::Counted).no_reply()
//! #     }
//! # }
//! impl Handle<Open> for Shop {
//!     fn handle(&self, _: &bool, _: Open, _: &Context) -> Effect<Self, ()> {
//!         Self::persist(Changed::Opened)
//!             .deliver::<Tally, Count>("all", Count { by: 1 })
//!             .remind_after("close", Duration::from_secs(8 * 60 * 60), Close)
//!             .no_reply()
//!     }
//! }
//!
//! let mut kit = EntityTestKit::builder(Shop).with(Tally).start();
//! let opened = kit.run(Open);
//! assert_eq!(opened.deliveries::<Tally, Count>(), [("all".to_owned(), Count { by: 1 })]);
//! assert_eq!(opened.reminders::<Close>().len(), 1);
//! kit.crash();
//! assert_eq!(kit.state_of::<Tally>("all"), 1);
//! let passed = kit.advance(Duration::from_secs(8 * 60 * 60));
//! assert_eq!(passed.events(), [Changed::Closed]);
//! ```
//!
//! # Time
//!
//! A step takes 1 ms of virtual time, and [`advance`](EntityTestKit::advance) takes the given
//! duration. If the entity has to wait during a step, for example to restart after a failure, the
//! step takes that long. No step waits in real time.
//!
//! # Implementation
//!
//! Each module uses only those listed above it:
//!
//! | module | contents |
//! |---|---|
//! | `tree` | any value as a tree, for comparing two values and reporting the difference |
//! | `stores` | in-memory journal and snapshot store, with scheduled faults |
//! | `attempts` | faults of an activity's attempts |
//! | `idle` | jumps over idle time |
//! | `observe` | inspection of the state of a running or freshly recovered entity |
//! | `checks` | properties that every entity must satisfy, and their failure messages |
//! | `result` | the result of a step |
//! | `bench` | the node under test, driven step by step |
//! | `builder` | test setup |
//! | `kit` | the API that tests call |

mod attempts;
mod bench;
mod builder;
mod checks;
mod idle;
mod kit;
mod observe;
mod result;
mod stores;
pub(crate) mod tree;

pub use attempts::AttemptFault;
pub(crate) use attempts::attempt_with;
pub(crate) use bench::{Register, registers};
pub use builder::EntityTestKitBuilder;
pub(crate) use builder::stored;
pub use checks::Check;
pub(crate) use checks::HASH_ORDER_HINT;
pub use kit::EntityTestKit;
pub use result::{CommandResult, StepResult};
pub use stores::Fail;
