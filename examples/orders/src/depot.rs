//! The depot: articles in stock and dispatched parcels.

use std::collections::BTreeMap;

use duractor::prelude::*;
use serde::{Deserialize, Serialize};

/// Key of the only depot.
pub const DEPOT: &str = "main";

/// Articles and their quantities.
pub type Pieces = Vec<(String, u32)>;

/// Events of a depot.
#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub enum DepotEvent {
    #[event(name = "stocked")]
    Stocked { sku: String, pieces: u64 },
    #[event(name = "dispatched")]
    Dispatched { order: String, pieces: Pieces },
    #[event(name = "taken-back")]
    TakenBack { order: String, pieces: Pieces },
}

/// The state of a depot.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Depot {
    pub stock: BTreeMap<String, u64>,
    /// Number of parcels dispatched.
    pub parcels: u64,
    /// Number of dispatched parcels that were taken back.
    pub taken_back: u64,
}

/// Adds stock. Replies with the article's new quantity rather than the whole depot, because a reply
/// is stored with its request ID.
#[derive(Debug, Clone, Command, Deserialize)]
#[command(reply = u64, name = "stock")]
#[serde(deny_unknown_fields)]
pub struct Stock {
    pub sku: String,
    pub pieces: u64,
}

/// Error returned if the depot does not have enough of an article.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{sku:?} is out of stock")]
pub struct OutOfStock {
    pub sku: String,
}

/// The depot entity kind.
pub struct Depots;

#[entity(kind = "depot")]
impl Depots {
    fn apply(depot: &mut Depot, event: &DepotEvent) {
        match event {
            DepotEvent::Stocked { sku, pieces } => {
                let stock = depot.stock.entry(sku.clone()).or_default();
                *stock = stock.saturating_add(*pieces);
            }
            DepotEvent::Dispatched { pieces, .. } => {
                for (sku, count) in pieces {
                    let stock = depot.stock.entry(sku.clone()).or_default();
                    *stock = stock.saturating_sub((*count).into());
                }
                depot.parcels += 1;
            }
            DepotEvent::TakenBack { pieces, .. } => {
                for (sku, count) in pieces {
                    let stock = depot.stock.entry(sku.clone()).or_default();
                    *stock = stock.saturating_add((*count).into());
                }
                depot.taken_back += 1;
            }
        }
    }

    /// Every checkout is a separate sender and is remembered for two hours, so the setting covers
    /// 27 checkouts per second. Each snapshot contains all senders and can reach 15 MB, so
    /// snapshots are infrequent.
    fn settings(&self) -> EntitySettings {
        EntitySettings::default().snapshot_every(10_000).senders(200_000)
    }

    #[handle]
    fn stock(Stock { sku, pieces }: Stock) -> Effect<Self, u64> {
        Self::persist(DepotEvent::Stocked { sku: sku.clone(), pieces })
            .reply(move |depot| depot.stock.get(&sku).copied().unwrap_or_default())
    }

    /// Dispatches all of an order's pieces or none. Replies with the parcel's tracking number.
    ///
    /// This reply must never get a new version; define a new command instead. A checkout that cannot
    /// decode the reply has the pieces taken back, and the depot does not know whether they were
    /// dispatched.
    #[command(name = "dispatch")]
    pub fn dispatch(
        depot: &Depot,
        order: String,
        pieces: Pieces,
    ) -> Result<Effect<Self, String>, OutOfStock> {
        let has = |sku: &String| depot.stock.get(sku).copied().unwrap_or_default();
        if let Some((sku, _)) = pieces.iter().find(|(sku, count)| has(sku) < u64::from(*count)) {
            return Err(OutOfStock { sku: sku.clone() });
        }
        let dispatched = Self::persist(DepotEvent::Dispatched { order, pieces });
        Ok(dispatched.reply(|depot| format!("parcel-{}", depot.parcels)))
    }

    /// Returns the pieces of a stopped parcel to stock.
    #[command(name = "take-back")]
    pub fn take_back(order: String, pieces: Pieces) -> Effect<Self, ()> {
        Self::persist(DepotEvent::TakenBack { order, pieces }).no_reply()
    }

    #[command(name = "look")]
    pub fn look_into(depot: &Depot) -> Depot {
        depot.clone()
    }
}
