// Shared code for the examples about transactions and clusters.
use duractor::prelude::*;

#[derive(Event)]
pub struct Moved {
    by: i64,
}

pub struct Account;

#[entity(kind = "account")]
impl Account {
    fn apply(balance: &mut i64, moved: &Moved) {
        *balance += moved.by;
    }

    #[command]
    pub fn withdraw(balance: &i64, amount: i64) -> Effect<Self, i64> {
        if *balance < amount {
            return Effect::veto(*balance);
        }
        Self::persist(Moved { by: -amount }).reply(|balance| *balance)
    }

    #[command]
    pub fn deposit(amount: i64) -> Effect<Self, i64> {
        Self::persist(Moved { by: amount }).reply(|balance| *balance)
    }
}
