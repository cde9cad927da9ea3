//! Tests of the invoice book and the writes that it rejects.

use std::thread;

use duractor::coordination::SessionOptions;
use orders::invoices::{Book, InvoiceError};

use crate::prelude::*;

#[test]
fn invoices_are_numbered_consecutively_and_unique_per_order() {
    let dir = tempfile::tempdir().unwrap();
    let book = Book::new(dir.path().join("book"));
    let first = book.enter(3, "a").unwrap();
    assert_eq!((first.number, first.token), (1, 3));
    assert_eq!(book.enter(5, "b").unwrap().number, 2);
    assert_eq!(book.enter(9, "a").unwrap(), first, "a repeated request gets the same invoice");
    assert_eq!(book.read().unwrap().len(), 2);
}

/// Covers a holder that stalled while another took over, and one that writes twice.
#[test]
fn stale_holder_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let book = Book::new(dir.path().join("book"));
    book.enter(7, "a").unwrap();
    for token in [1, 6, 7] {
        let rejected = book.enter(token, "b").unwrap_err();
        assert!(matches!(rejected, InvoiceError::Stale { last: 7, .. }), "{rejected}");
    }
    assert_eq!(book.read().unwrap().len(), 1);
    assert_eq!(book.enter(8, "b").unwrap().number, 2);
}

/// A process that dies during a write leaves an unterminated line.
#[test]
fn torn_line_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let (path, torn) = (dir.path().join("book"), "1 3 a\n2 4");
    fs::write(&path, torn).unwrap();
    let book = Book::new(&path);
    assert_eq!(book.read().unwrap().len(), 1);
    assert_eq!(book.enter(5, "b").unwrap().number, 2);
    assert_eq!(fs::read_to_string(&path).unwrap(), "1 3 a\n2 5 b\n");
}

#[test]
fn concurrent_writers_are_serialized() {
    let dir = tempfile::tempdir().unwrap();
    let book = Arc::new(Book::new(dir.path().join("book")));
    let writer = |writer: u64| {
        let book = book.clone();
        #[allow(clippy::disallowed_methods, reason = "this test needs real files and threads")]
        thread::spawn(move || {
            let entered = |n: u64| book.enter(4 * n + writer + 1, &format!("{writer}-{n}")).is_ok();
            (0..50).filter(|n| entered(*n)).count()
        })
    };
    let writers: Vec<_> = (0..4).map(writer).collect();
    let entered: usize = writers.into_iter().map(|writer| writer.join().unwrap()).sum();
    let invoices = book.read().unwrap();
    assert_eq!(invoices.len(), entered);
    assert!(invoices.iter().zip(1..).all(|(invoice, number)| invoice.number == number));
    assert!(invoices.windows(2).all(|two| two[0].token < two[1].token));
}

/// End to end: a holder uses its token after its session has ended, as a stalled one would, and
/// after another holder has had the lock.
#[tokio::test]
async fn previous_lock_holder_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let book = Book::new(dir.path().join("book"));
    let node = Node::builder(dir.path().join("data")).start().await.unwrap();
    let session = node.open_session(SessionOptions::default());
    let lock = session.lock("invoices").unwrap();
    let stale = lock.try_acquire(Duration::from_secs(10)).await.unwrap().token();
    session.end().await;

    let first = book.invoice(&node, "a").await.unwrap();
    assert!(first.token > stale);
    let rejected = book.enter(stale, "b").unwrap_err();
    assert!(matches!(rejected, InvoiceError::Stale { .. }), "{rejected}");
    assert_eq!(book.invoice(&node, "b").await.unwrap().number, 2);
    node.shutdown().await;
}
