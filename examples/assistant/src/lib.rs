//! A chat with a language model. Each question is paid from its user's wallet, and the answer is
//! shown as it arrives.

#![allow(missing_docs)]

use std::time::Duration;

use duractor::{
    Timestamp,
    activity::{ActivityError, ActivitySettings, Attempt, CallOptions, Finished, Limit},
    entities::Answered,
    prelude::*,
};
use serde::{Deserialize, Serialize};

/// The price of a question, in cents.
pub const PRICE: u64 = 5;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub enum Refused {
    NoCredit,
    TooFast,
    Failed(String),
}

#[derive(Event)]
pub enum Moved {
    In { cents: u64 },
    Out { cents: u64 },
}

pub struct Wallet;

#[entity(kind = "wallet")]
impl Wallet {
    fn apply(balance: &mut u64, event: &Moved) {
        match event {
            Moved::In { cents } => *balance = balance.saturating_add(*cents),
            Moved::Out { cents } => *balance -= cents,
        }
    }

    #[command]
    pub fn top_up(cents: u64) -> Effect<Self, u64> {
        Self::persist(Moved::In { cents }).reply(|balance| *balance)
    }

    #[command]
    fn pay(balance: &u64, cents: u64) -> Result<Effect<Self, u64>, Refused> {
        let left = balance.checked_sub(cents).ok_or(Refused::NoCredit)?;
        Ok(Self::persist(Moved::Out { cents }).reply_with(left))
    }
}

#[derive(Event)]
pub enum Said {
    Question { text: String },
    Answer { text: String },
}

/// A piece of an answer. It is only emitted, and never stored.
#[derive(Event)]
pub struct Token(pub String);

/// The input of the model's activity, whose reply is the whole answer.
#[derive(Command)]
#[command(reply = String)]
pub struct Complete {
    user: String,
    prompt: String,
}

pub struct Conversation;

#[entity(kind = "conversation")]
impl Conversation {
    fn apply(answers: &mut u64, said: &Said) {
        *answers += u64::from(matches!(said, Said::Answer { .. }));
    }

    /// Asks a question, and replies with the user's remaining credit.
    #[command]
    #[allow(unused_variables, reason = "`paid` reads the text")]
    pub fn post(
        user: String,
        text: String,
        #[unstored] last: &mut Timestamp,
        cx: &Context,
    ) -> Result<Effect<Self, u64>, Refused> {
        if cx.now().since(*last) < Duration::from_millis(200) {
            return Err(Refused::TooFast);
        }
        *last = cx.now();
        Ok(Effect::ask::<Wallet, _, _>(user, Pay { cents: PRICE }))
    }

    #[handle]
    fn paid(paid: Answered<Post, Pay>) -> Result<Effect<Self, u64>, Refused> {
        let left = paid.result.map_err(|error| Refused::Failed(error.to_string()))??;
        let Post { user, text } = paid.command;
        let options = CallOptions::default().key(&user);
        let effect = Self::persist(Said::Question { text: text.clone() });
        Ok(effect.call(Complete { user, prompt: text }).with_options(options).reply_with(left))
    }

    #[handle]
    fn completed(done: Finished<Complete>) -> Effect<Self, ()> {
        match done.result {
            Ok(text) => Self::persist(Said::Answer { text }).no_reply(),
            Err(failure) => Self::persist(Said::Answer { text: format!("Refunded: {failure}") })
                .deliver::<Wallet, _>(done.input.user, TopUp { cents: PRICE })
                .no_reply(),
        }
    }

    #[command]
    pub fn answers(answers: &u64) -> u64 {
        *answers
    }
}

/// The provider allows 10 requests a second, and each user gets two answers at a time.
pub fn model_settings() -> ActivitySettings {
    ActivitySettings::default()
        .limit(Limit::default().rate(10, Duration::from_secs(1)))
        .limit_per_key(Limit::default().concurrency(2))
}

/// A mock of a model, which repeats the first 200 words of its prompt.
pub async fn model(input: Complete, attempt: Attempt) -> Result<String, ActivityError> {
    println!("answering for {}", attempt.entity());
    let mut answer = String::new();
    for word in "You have asked:".split(' ').chain(input.prompt.split_whitespace().take(200)) {
        tokio::time::sleep(Duration::from_millis(100)).await;
        attempt.emit(Token(format!("{word} ")))?;
        answer.extend([word, " "]);
    }
    Ok(answer)
}
