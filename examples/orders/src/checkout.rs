//! The checkout saga, which involves the customer's account, the order and the depot.
//!
//! The saga is an entity keyed by the order's ID. Each step is a command that is *delivered* to
//! another entity and whose outcome comes back, effectively once. The decision on that outcome is
//! an event, written in one batch with the next delivery, so the saga resumes where it was after
//! any crash.
//!
//! ```text
//! start ─ reserve money ─ pay the order ─ dispatch ─ ship the order ─ capture the money ─ notice: shipped
//!              │               │              │             │
//!           rejected        rejected     out of stock   cancelled meanwhile
//!              │               │              │             │
//!              │               │         cancel the order   take the parcel back
//!              │               └──────────────┴─────────────┴── release the money ── notice: rejected
//!              └──────────────────────────────────────────────────────────────────── notice: rejected
//! ```
//!
//! During an upgrade, a step's reply may have a version that this release cannot decode. The step
//! was executed in that case, so it is compensated along with the earlier ones. The exception is
//! shipping, after which nothing is left to do.
//!
//! Steps are not isolated: other callers can see an order that is paid but not yet shipped, and may
//! cancel it. Use a transaction for atomic changes whose intermediate states must not be visible.

use duractor::{Outcome, entities::DeliveryError, prelude::*};
use serde::{Deserialize, Serialize};

use crate::{
    account::{Accounts, Capture, Release, Reserve},
    depot::{DEPOT, Depots, Dispatch, Pieces, TakeBack},
    domain::{Cancel, IN_MEMORY, Orders, Pay, Ship},
    outbox::{Notice, OUTBOX, Outbox, Put},
};

/// Maximum length of the cancellation reason sent to an order, in bytes.
const REASON_BYTES: usize = 80;

/// Events of a checkout.
#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub enum CheckoutEvent {
    #[event(name = "started")]
    Started { account: String, amount_cents: u64 },
    #[event(name = "reserved")]
    Reserved,
    #[event(name = "paid")]
    Paid { pieces: Pieces },
    #[event(name = "dispatched")]
    Dispatched { tracking: String },
    #[event(name = "shipped")]
    Shipped,
    /// A step failed, and the completed steps must be compensated.
    #[event(name = "failed")]
    Failed { why: String },
    /// The checkout ended with no remaining effect.
    #[event(name = "refused")]
    Refused { why: String },
}

use CheckoutEvent::{Dispatched, Failed, Paid, Refused, Reserved, Shipped, Started};

/// Progress of a checkout.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Stage {
    #[default]
    None,
    Reserving,
    Paying,
    Dispatching,
    Shipping,
    Undoing,
    /// Final: all steps succeeded.
    Shipped,
    /// Final: no step succeeded, or the completed steps were compensated.
    Refused,
}

/// The state of a checkout.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkout {
    pub stage: Stage,
    pub account: String,
    pub amount_cents: u64,
    pub tracking: Option<String>,
    /// Why the checkout failed.
    pub why: Option<String>,
    /// The dispatched articles.
    pub pieces: Pieces,
}

/// Starts the checkout. The amount guards against the order having changed meanwhile.
#[derive(Debug, Clone, Command, Deserialize)]
#[command(reply = Result<Checkout, AlreadyStarted>, name = "start")]
#[serde(deny_unknown_fields)]
pub struct Start {
    pub account: String,
    pub amount_cents: u64,
}

/// Error returned if the order is already being checked out or has been. A failed checkout can be
/// retried.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("the order's checkout is already in progress or complete")]
pub struct AlreadyStarted;

/// Failure of a step.
struct StepFailure {
    reason: String,
    /// Whether the step was executed anyway, but its reply cannot be decoded.
    done: bool,
}

/// Returns a step's successful reply. Fails if the step was rejected or dead-lettered, or if its
/// reply cannot be decoded.
fn success<C, T, E>(outcome: &Outcome<C>) -> Result<T, StepFailure>
where
    C: Command<Reply = Result<T, E>>,
    E: ToString,
{
    let reply = outcome.reply().map_err(|error| StepFailure {
        reason: error.to_string(),
        done: matches!(error, DeliveryError::Unreadable(_)),
    })?;
    reply.map_err(|rejection| StepFailure { reason: rejection.to_string(), done: false })
}

/// The checkout entity kind.
pub struct Checkouts;

#[entity(kind = "checkout")]
impl Checkouts {
    fn apply(checkout: &mut Checkout, event: &CheckoutEvent) {
        checkout.stage = match event {
            Started { account, amount_cents } => {
                // Discard the state of any earlier, failed checkout.
                let (account, amount_cents) = (account.clone(), *amount_cents);
                *checkout = Checkout { account, amount_cents, ..Checkout::default() };
                Stage::Reserving
            }
            Reserved => Stage::Paying,
            Paid { pieces } => {
                checkout.pieces.clone_from(pieces);
                Stage::Dispatching
            }
            Dispatched { tracking } => {
                checkout.tracking = Some(tracking.clone());
                Stage::Shipping
            }
            Shipped => Stage::Shipped,
            Failed { why: reason } => {
                checkout.why = Some(reason.clone());
                Stage::Undoing
            }
            Refused { why: reason } => {
                checkout.why = Some(reason.clone());
                Stage::Refused
            }
        };
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().active_limit(IN_MEMORY)
    }

    #[handle]
    fn start(
        checkout: &Checkout,
        Start { account, amount_cents }: Start,
        cx: &Context,
    ) -> Result<Effect<Self, Checkout>, AlreadyStarted> {
        if !matches!(checkout.stage, Stage::None | Stage::Refused) {
            return Err(AlreadyStarted);
        }
        let reserve = Reserve { order: cx.key().to_owned(), cents: amount_cents };
        Ok(Self::persist(Started { account: account.clone(), amount_cents })
            .deliver_then::<Accounts, Reserve, AfterReserve>(account, reserve)
            .reply(Checkout::clone))
    }

    #[command(name = "after-reserve")]
    pub fn after_reserve(it: &Checkout, step: Outcome<Reserve>, cx: &Context) -> Effect<Self, ()> {
        let pay = Pay { amount_cents: it.amount_cents };
        match success(&step) {
            Ok(()) => Self::persist(Reserved)
                .deliver_then::<Orders, Pay, AfterPay>(cx.key(), pay)
                .no_reply(),
            Err(failure) if failure.done => undo(it, failure, cx),
            Err(failure) => reject(failure.reason, cx),
        }
    }

    #[command(name = "after-pay")]
    pub fn after_pay(it: &Checkout, step: Outcome<Pay>, cx: &Context) -> Effect<Self, ()> {
        let lines = match success(&step) {
            Ok(order) => order.lines,
            Err(failure) => return undo(it, failure, cx),
        };
        let pieces: Pieces = lines.into_iter().map(|line| (line.sku, line.quantity)).collect();
        let dispatch = Dispatch { order: cx.key().to_owned(), pieces: pieces.clone() };
        Self::persist(Paid { pieces })
            .deliver_then::<Depots, Dispatch, AfterDispatch>(DEPOT, dispatch)
            .no_reply()
    }

    #[command(name = "after-dispatch")]
    pub fn after_dispatch(
        it: &Checkout,
        step: Outcome<Dispatch>,
        cx: &Context,
    ) -> Effect<Self, ()> {
        match success(&step) {
            Ok(tracking) => Self::persist(Dispatched { tracking: tracking.clone() })
                .deliver_then::<Orders, Ship, AfterShip>(cx.key(), Ship { tracking })
                .no_reply(),
            Err(failure) => undo(it, failure, cx),
        }
    }

    #[command(name = "after-ship")]
    pub fn after_ship(it: &Checkout, step: Outcome<Ship>, cx: &Context) -> Effect<Self, ()> {
        let capture = Capture { order: cx.key().to_owned() };
        match success(&step) {
            Err(failure) if !failure.done => undo(it, failure, cx),
            // The order has shipped, whether or not the reply can be decoded.
            _ => end(Shipped, cx, "shipped".into()).deliver::<Accounts, _>(&it.account, capture),
        }
    }

    #[command(name = "after-release")]
    pub fn after_release(it: &Checkout, step: Outcome<Release>, cx: &Context) -> Effect<Self, ()> {
        if let Err(StepFailure { reason, done: false }) = success(&step) {
            // This needs an operator's attention: the money is still reserved.
            tracing::error!(order = cx.key(), reason, "failed to release the order's money");
        }
        reject(it.why.clone().unwrap_or_default(), cx)
    }

    #[command(name = "look")]
    pub fn look_at_checkout(checkout: &Checkout) -> Checkout {
        checkout.clone()
    }
}

type Step = Effect<Checkouts, ()>;

/// Ends a checkout by persisting its last event and delivering a notice to the outbox.
fn end(event: CheckoutEvent, cx: &Context, text: String) -> Step {
    let notice = Notice { order: cx.key().to_owned(), text };
    Checkouts::persist(event).deliver::<Outbox, Put>(OUTBOX, Put { notice }).no_reply()
}

fn reject(reason: String, cx: &Context) -> Step {
    let text = format!("refused: {reason}");
    end(Refused { why: reason }, cx, text)
}

/// Compensates the earlier steps, and the current one if it was executed anyway.
fn undo(checkout: &Checkout, StepFailure { reason: why, done }: StepFailure, cx: &Context) -> Step {
    let order = cx.key().to_owned();
    let (paid, dispatched) = match checkout.stage {
        Stage::Paying => (done, false),
        Stage::Dispatching => (true, done),
        // An order that cannot be shipped was cancelled meanwhile.
        Stage::Shipping => (false, true),
        _ => (false, false),
    };
    let mut effect = Checkouts::persist(Failed { why: why.clone() });
    if paid {
        let mut reason = why;
        reason.truncate(reason.floor_char_boundary(REASON_BYTES));
        effect = effect.deliver::<Orders, Cancel>(&order, Cancel { reason });
    }
    if dispatched {
        let take_back = TakeBack { order: order.clone(), pieces: checkout.pieces.clone() };
        effect = effect.deliver::<Depots, TakeBack>(DEPOT, take_back);
    }
    let release = Release { order };
    effect.deliver_then::<Accounts, Release, AfterRelease>(&checkout.account, release).no_reply()
}
