use duractor::activity::{ActivityError, ActivitySettings, Attempt, Resumed, with_state};
use duractor::prelude::*;
use serde::{Deserialize, Serialize};

#[derive(Event)]
enum Moved {
    In { cents: u64 },
    Out { cents: u64 },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Refused {
    Overdrawn,
    Declined,
    Unconfirmed,
}

// The activity's input. Its reply says whether the clearing service approves.
#[derive(Command)]
#[command(reply = bool)]
struct Clear {
    cents: u64,
}

// `Clearing` is your client for that service.
async fn clear(api: Clearing, call: Clear, attempt: Attempt) -> Result<bool, ActivityError> {
    Ok(api.approve(attempt.idempotency_key(), call.cents).await?)
}

struct Account;

#[entity(kind = "account")]
impl Account {
    fn apply(balance: &mut u64, event: &Moved) {
        match event {
            Moved::In { cents } => *balance += cents,
            Moved::Out { cents } => *balance -= cents,
        }
    }

    #[command]
    fn withdraw(balance: &u64, cents: u64) -> Result<Effect<Self, u64>, Refused> {
        if *balance < cents {
            return Err(Refused::Overdrawn);
        }
        Ok(Effect::wait_for(Clear { cents }))
    }

    // The reply of this handler goes to the caller of `withdraw`.
    #[handle]
    fn cleared(call: Resumed<Withdraw, Clear>) -> Result<Effect<Self, u64>, Refused> {
        match call.result {
            Ok(true) => Ok(Self::persist(Moved::Out { cents: call.input.cents }).reply(|it| *it)),
            Ok(false) => Err(Refused::Declined),
            Err(_) => Err(Refused::Unconfirmed),
        }
    }

    #[command]
    fn deposit(cents: u64) -> Effect<Self, ()> {
        Self::persist(Moved::In { cents }).no_reply()
    }
}

fn with_accounts(node: NodeBuilder, clearing: Clearing) -> NodeBuilder {
    let settings = ActivitySettings::default().max_attempts(3);
    node.register(Account).activity(settings, with_state(clearing, clear))
}
