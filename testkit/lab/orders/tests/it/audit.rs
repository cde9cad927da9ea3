//! Tests that the demo's audit and its receiver detect each fault, with no false positives.

use orders::{account::Account, depot::Depot, invoices::Invoice};
use orders_lab::demo::{
    audit::{Facts, Purchase, Taken},
    receiver::Inbox,
};

fn purchase(order: &str, ships: bool) -> Purchase {
    let text = |text: &str| text.to_owned();
    Purchase {
        order: text(order),
        buyer: text("ada"),
        cents: 500,
        pieces: 1,
        ships,
        stage: text(if ships { "shipped" } else { "refused" }),
        status: text(if ships { "shipped" } else { "open" }),
        must_be: if ships { "shipped" } else { "open" },
    }
}

fn notice(number: u64, token: u64, order: &str, text: &str) -> Taken {
    Taken { number, token, order: order.to_owned(), text: text.to_owned() }
}

/// Returns consistent facts with two shipped orders and one rejected order.
fn facts() -> Facts {
    let account =
        Account { free_cents: 9000, spent_cents: 1000, orders_paid: 2, ..Account::default() };
    let invoice = |number, token, order: &str| Invoice { number, token, order: order.to_owned() };
    Facts {
        purchases: vec![purchase("a", true), purchase("b", false), purchase("c", true)],
        accounts: [("ada".to_owned(), (10_000, account))].into(),
        stocked: 10,
        left: 8,
        depot: Depot { parcels: 2, ..Depot::default() },
        notices: vec![
            notice(1, 1, "a", "shipped"),
            notice(2, 2, "b", "refused: no"),
            notice(3, 2, "c", "shipped"),
        ],
        book: vec![invoice(1, 4, "c"), invoice(2, 9, "a")],
    }
}

#[test]
fn consistent_facts_have_no_faults() {
    assert_eq!(facts().faults(), Vec::<String>::new());
}

/// Asserts that `change` causes exactly one fault, whose description contains `of`.
fn finds(of: &str, change: impl FnOnce(&mut Facts)) {
    let mut facts = facts();
    change(&mut facts);
    let faults = facts.faults();
    assert!(faults.len() == 1 && faults[0].contains(of), "{of}: {faults:?}");
}

#[test]
fn each_fault_is_detected() {
    finds("order b", |facts| facts.purchases[1].stage = "undoing".into());
    finds("order b", |facts| facts.purchases[1].status = "shipped".into());
    let account = |facts: &mut Facts, change: fn(&mut Account)| {
        facts.accounts.values_mut().for_each(|(_, account)| change(account));
    };
    finds("ada deposited", |facts| account(facts, |account| account.spent_cents += 500));
    finds("ada deposited", |facts| account(facts, |account| account.orders_paid = 3));
    finds("ada deposited", |facts| account(facts, |account| account.free_cents -= 1));
    finds("ada deposited", |facts| {
        account(facts, |account| account.reserved.extend([("b".to_owned(), 0)]));
    });
    finds("parcels", |facts| facts.depot.parcels = 3);
    finds("parcels", |facts| facts.left = 7);
    finds("order c the receiver got []", |facts| drop(facts.notices.pop()));
    finds("order c", |facts| facts.notices.push(notice(4, 2, "c", "shipped")));
    finds("order b", |facts| facts.notices[1].text = "shipped".into());
    finds("unknown order d", |facts| facts.notices.push(notice(4, 2, "d", "shipped")));
    finds("out of order", |facts| facts.notices.swap(0, 2));
    finds("the book", |facts| drop(facts.book.pop()));
    finds("the book", |facts| facts.book[1].number = 1);
    finds("the book", |facts| facts.book[1].token = 4);
    finds("the book", |facts| facts.book[1].order = "c".into());
}

#[test]
fn receiver_deduplicates_and_rejects_stale_mailers() {
    let mut inbox = Inbox::default();
    assert!(inbox.take(0, notice(1, 3, "a", "shipped")));
    assert!(
        inbox.take(0, notice(1, 3, "a", "shipped")),
        "a duplicate is acknowledged like the original"
    );
    assert!(inbox.take(0, notice(2, 5, "b", "shipped")));
    assert!(!inbox.take(0, notice(3, 4, "c", "shipped")));
    assert!(inbox.take(0, notice(3, 5, "c", "shipped")));
    assert_eq!((inbox.taken.len(), inbox.repeats, inbox.stale), (3, 1, 1));
}

#[test]
fn receiver_recognizes_repeated_work_after_a_restore() {
    let mut inbox = Inbox::default();
    assert!(
        inbox.take(0, notice(1, 3, "a", "shipped")) && inbox.take(0, notice(2, 3, "b", "shipped"))
    );
    for (number, order) in [(2, "c"), (3, "b"), (4, "c")] {
        assert!(inbox.take(7, notice(number, 9, order, "shipped")));
    }
    let orders: Vec<_> = inbox.taken.iter().map(|notice| &notice.order).collect();
    assert_eq!(orders, ["a", "b", "c", "c"], "a notice doubled within a lineage is for the audit");
}
