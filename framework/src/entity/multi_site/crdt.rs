//! Values that converge in any causal order of their changes (operation-based CRDTs). They are
//! stored in states, so their fields must stay in order.

use std::{borrow::Borrow, collections::BTreeMap};

use duractor_journal::Timestamp;
use serde::{Deserialize, Serialize};

use super::stamp::EventOrigin;

/// A counter that every site can increment and decrement.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counter {
    sites: BTreeMap<String, i64>,
}

impl Counter {
    /// Adds an amount, which may be negative. The counter wraps around, because saturating would
    /// depend on the order.
    pub fn add(&mut self, amount: i64, origin: &EventOrigin) {
        let sum = self.sites.entry(origin.site().to_owned()).or_default();
        *sum = sum.wrapping_add(amount);
    }

    /// Returns the sum of all amounts.
    #[must_use]
    pub fn value(&self) -> i64 {
        self.sites.values().fold(0, |total, sum| total.wrapping_add(*sum))
    }

    /// Returns the sum of one site's amounts.
    #[must_use]
    pub fn of_site(&self, site: &str) -> i64 {
        self.sites.get(site).copied().unwrap_or(0)
    }
}

/// An observed-remove set. A removal undoes only the insertions that its site had seen, so a
/// concurrent insertion wins.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrSet<T: Ord> {
    /// For each element, the number of each writer's last event that inserted it.
    elements: BTreeMap<T, BTreeMap<u64, u64>>,
}

impl<T: Ord> Default for OrSet<T> {
    fn default() -> Self {
        Self { elements: BTreeMap::new() }
    }
}

impl<T: Ord> OrSet<T> {
    /// Inserts an element.
    pub fn insert(&mut self, element: T, origin: &EventOrigin) {
        let writer = origin.writer();
        self.elements.entry(element).or_default().insert(writer, origin.version().get(writer));
    }

    /// Removes an element, unless another site has inserted it concurrently.
    pub fn remove<Q: Ord + ?Sized>(&mut self, element: &Q, origin: &EventOrigin)
    where
        T: Borrow<Q>,
    {
        let Some(insertions) = self.elements.get_mut(element) else { return };
        insertions.retain(|writer, number| *number > origin.version().get(*writer));
        if insertions.is_empty() {
            self.elements.remove(element);
        }
    }

    /// Returns whether the set has an element.
    pub fn contains<Q: Ord + ?Sized>(&self, element: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        self.elements.contains_key(element)
    }

    /// Returns the elements in ascending order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &T> {
        self.elements.keys()
    }
}

/// A value for which the last writer wins, by [`EventOrigin::time`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Register<T> {
    written: (Timestamp, u64),
    value: T,
}

impl<T> Register<T> {
    /// Sets the value, unless a later event has set it.
    pub fn set(&mut self, value: T, origin: &EventOrigin) {
        if self.written <= origin.stamp.rank() {
            *self = Self { written: origin.stamp.rank(), value };
        }
    }

    /// Returns the value.
    pub fn get(&self) -> &T {
        &self.value
    }
}
