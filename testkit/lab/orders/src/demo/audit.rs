//! Audit of the checkouts, which cross-checks money, stock, notices and invoices.

use std::collections::{BTreeMap, BTreeSet};

use orders::{account::Account, depot::Depot, invoices::Invoice};

/// An order whose checkout was attempted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Purchase {
    /// The order's ID.
    pub order: String,
    /// The account that was charged.
    pub buyer: String,
    /// The total price.
    pub cents: u64,
    /// The quantity of the order's only article.
    pub pieces: u64,
    /// Whether the checkout must end in shipping rather than rejection.
    pub ships: bool,
    /// The checkout's final stage: `"shipped"`, `"refused"`, or another value if it did not finish.
    pub stage: String,
    /// The order's actual status.
    pub status: String,
    /// The order's expected status.
    pub must_be: &'static str,
}

/// A notice that the receiver accepted. Duplicates and stale notices are excluded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Taken {
    /// The notice's number.
    pub number: u64,
    /// The mailer's fencing token.
    pub token: u64,
    /// The order's ID.
    pub order: String,
    /// The notice's text.
    pub text: String,
}

/// The final state to audit.
#[derive(Debug, Clone, Default)]
pub struct Facts {
    /// All attempted purchases.
    pub purchases: Vec<Purchase>,
    /// The amount deposited and the final account, by buyer.
    pub accounts: BTreeMap<String, (u64, Account)>,
    /// Quantity of the only article that was stocked.
    pub stocked: u64,
    /// Quantity that remains.
    pub left: u64,
    /// The depot.
    pub depot: Depot,
    /// The receiver's notices, in the order in which it accepted them.
    pub notices: Vec<Taken>,
    /// The invoice book.
    pub book: Vec<Invoice>,
}

impl Facts {
    fn shipped(&self) -> impl Iterator<Item = &Purchase> {
        self.purchases.iter().filter(|purchase| purchase.ships)
    }

    /// Returns a description of each inconsistency.
    #[must_use]
    pub fn faults(&self) -> Vec<String> {
        let mut faults = Vec::new();
        self.orders(&mut faults);
        self.money(&mut faults);
        self.pieces(&mut faults);
        self.notified(&mut faults);
        self.invoices(&mut faults);
        faults
    }

    /// Checks that every checkout has finished and that its order has the expected status.
    fn orders(&self, faults: &mut Vec<String>) {
        for Purchase { order, ships, stage, status, must_be, .. } in &self.purchases {
            let end = if *ships { "shipped" } else { "refused" };
            if stage != end || status != must_be {
                faults.push(format!(
                    "order {order} is {status} and its checkout is {stage}; expected {must_be} \
                     and {end}"
                ));
            }
        }
    }

    /// Checks that each shipped order, and no other, was paid exactly once.
    fn money(&self, faults: &mut Vec<String>) {
        for (buyer, (deposited, account)) in &self.accounts {
            let bought = || self.shipped().filter(|purchase| purchase.buyer == *buyer);
            let cents = bought().map(|p| p.cents).sum::<u64>();
            let count = bought().count() as u64;
            let Account { free_cents, reserved, spent_cents, orders_paid } = account;
            let is = (*free_cents + *spent_cents, *spent_cents, *orders_paid, reserved.len());
            if is != (*deposited, cents, count, 0) {
                faults.push(format!(
                    "{buyer} deposited {deposited} and bought {count} orders for {cents}, but \
                     the account is {account:?}"
                ));
            }
        }
    }

    /// Checks that each shipped order was dispatched exactly once.
    fn pieces(&self, faults: &mut Vec<String>) {
        let sent: u64 = self.shipped().map(|purchase| purchase.pieces).sum();
        let parcels = self.depot.parcels - self.depot.taken_back;
        if self.left + sent != self.stocked || parcels != self.shipped().count() as u64 {
            let Facts { stocked, left, .. } = self;
            faults.push(format!(
                "stock mismatch: {left} of {stocked} pieces remain, and {parcels} parcels were \
                 dispatched"
            ));
        }
    }

    /// Checks that the receiver got one notice per order, and none from a superseded mailer.
    fn notified(&self, faults: &mut Vec<String>) {
        let mut notified: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for notice in &self.notices {
            notified.entry(&notice.order).or_default().push(&notice.text);
        }
        for Purchase { order, ships, .. } in &self.purchases {
            let texts = notified.remove(order.as_str()).unwrap_or_default();
            let right = |text: &&str| (*text == "shipped") == *ships;
            if texts.len() != 1 || !texts.iter().all(right) {
                faults.push(format!("for order {order} the receiver got {texts:?}"));
            }
        }
        for order in notified.keys() {
            faults.push(format!("the receiver got a notice for unknown order {order}"));
        }
        if !self.notices.iter().map(|notice| (notice.token, notice.number)).is_sorted() {
            faults.push("the receiver got notices out of order".to_owned());
        }
    }

    /// Checks that invoice numbers are consecutive from 1, that tokens increase, and that each
    /// shipped order has one invoice.
    fn invoices(&self, faults: &mut Vec<String>) {
        let book = &self.book;
        let counted = book.iter().zip(1..).all(|(invoice, number)| invoice.number == number);
        let risen = book.windows(2).all(|two| two[0].token < two[1].token);
        let has: BTreeSet<_> = book.iter().map(|invoice| &invoice.order).collect();
        let must: BTreeSet<_> = self.shipped().map(|purchase| &purchase.order).collect();
        if !counted || !risen || has != must || has.len() != book.len() {
            faults.push(format!(
                "the book has {} invoices for {} orders, and {} orders were shipped; consecutive \
                 numbers: {counted}, increasing tokens: {risen}",
                book.len(),
                has.len(),
                must.len()
            ));
        }
    }
}
