//! Comparison of acknowledged writes with the stored data. Missing events count as lost, and extra
//! ones as duplicated.

use serde_json::Value;

/// Maximum number of example faults kept for the report.
const EXAMPLES: usize = 5;

/// The acknowledged state of one order.
#[derive(Debug, Clone, Default)]
pub struct Expected {
    /// The order's ID, from the response to placing it.
    pub id: String,
    /// The response to placing the order.
    pub placed: Value,
    /// The events of all acknowledged requests, in order.
    pub events: Vec<Value>,
    /// The order, from the last acknowledged response.
    pub order: Value,
}

/// The stored state of one order.
#[derive(Debug, Clone, Default)]
pub struct Actual {
    /// The order, or `None` if it does not exist.
    pub order: Option<Value>,
    /// Its history, with sequence numbers, times and keys.
    pub history: Vec<Value>,
    /// The response to placing the order again with the same key.
    pub placed_again: Option<Value>,
}

/// Results of the comparison.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// Orders that were compared.
    pub orders: u64,
    /// Events that were found.
    pub events: u64,
    /// Acknowledged events that are missing. A missing order counts with all its events.
    pub lost: u64,
    /// Events or orders that are duplicated.
    pub doubled: u64,
    /// Orders that have the right events but in the wrong order or with the wrong state, and valid
    /// requests that were rejected.
    pub different: u64,
    /// Descriptions of some of the faults.
    pub examples: Vec<String>,
}

impl Found {
    /// Returns whether no fault was found.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.lost == 0 && self.doubled == 0 && self.different == 0
    }

    /// Merges the results of another comparison.
    pub(crate) fn add(&mut self, other: Found) {
        self.orders += other.orders;
        self.events += other.events;
        self.lost += other.lost;
        self.doubled += other.doubled;
        self.different += other.different;
        other.examples.into_iter().for_each(|example| self.example(example));
    }

    /// Compares one order and records the result.
    pub fn compare(&mut self, expected: &Expected, actual: &Actual) {
        self.orders += 1;
        self.events += actual.history.len() as u64;
        let found: Vec<_> = actual.history.iter().map(bare).collect();
        let lost = missing(&expected.events, &found);
        let doubled = missing(&found, &expected.events);
        self.lost += lost.len() as u64;
        self.doubled += doubled.len() as u64;
        let id = &expected.id;
        for event in &lost {
            self.example(format!("order {id}: lost {event}"));
        }
        for event in &doubled {
            self.example(format!("order {id}: duplicated {event}"));
        }
        let again = actual.placed_again.as_ref();
        let other = again.and_then(|again| again["id"].as_str()).filter(|other| other != id);
        if let Some(other) = other {
            self.doubled += 1;
            self.example(format!("order {id} was placed again as {other}"));
        }
        if !lost.is_empty() || !doubled.is_empty() || other.is_some() {
            return;
        }
        if let Some(difference) = difference(expected, &found, actual) {
            self.wrong(format!("order {id}: {difference}"));
        }
    }

    /// Records any other fault.
    pub fn wrong(&mut self, what: String) {
        self.different += 1;
        self.example(what);
    }

    fn example(&mut self, example: String) {
        if self.examples.len() < EXAMPLES {
            self.examples.push(example);
        }
    }
}

/// Describes what is wrong, if anything, with an order that has the right events.
fn difference(expected: &Expected, found: &[Value], actual: &Actual) -> Option<String> {
    let Expected { order: was, placed, events, .. } = expected;
    let is = actual.order.as_ref().unwrap_or(&Value::Null);
    if is != was {
        return Some(format!("acknowledged as {was}, found as {is}"));
    }
    if let Some(again) = actual.placed_again.as_ref().filter(|again| *again != placed) {
        return Some(format!("placing it returned {placed}, but the retry returned {again}"));
    }
    let in_place = actual.history.iter().zip(1u64..).all(|(event, seq)| event["seq"] == seq);
    (found != events || !in_place).then(|| "its events are not in the right order".to_owned())
}

/// Returns the event without the fields that vary between runs.
pub(super) fn bare(event: &Value) -> Value {
    let mut event = event.clone();
    if let Some(fields) = event.as_object_mut() {
        fields.retain(|field, _| !["seq", "time_ms", "idempotency_key"].contains(&field.as_str()));
    }
    event
}

/// Returns the multiset difference: the values that occur more often in `all` than in `there`.
fn missing(all: &[Value], there: &[Value]) -> Vec<Value> {
    let mut there: Vec<_> = there.iter().collect();
    let mut missing = Vec::new();
    for value in all {
        match there.iter().position(|other| *other == value) {
            Some(place) => drop(there.swap_remove(place)),
            None => missing.push(value.clone()),
        }
    }
    missing
}
