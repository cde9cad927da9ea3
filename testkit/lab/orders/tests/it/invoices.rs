//! Tests of the invoice book and the writes that it rejects.

use std::thread;

use orders::invoices::{self, Book, Invoice, InvoiceError};

use crate::prelude::*;

fn read(book: &Book) -> Vec<Invoice> {
    invoices::read(&fs::File::open(&book.0).unwrap()).unwrap().0
}

#[test]
fn invoices_are_numbered_consecutively_and_unique_per_order() {
    let dir = tempfile::tempdir().unwrap();
    let book = Book(dir.path().join("book"));
    let first = book.enter(3, "a").unwrap();
    assert_eq!((first.number, first.token), (1, 3));
    assert_eq!(book.enter(5, "b").unwrap().number, 2);
    assert_eq!(book.enter(9, "a").unwrap(), first, "a repeated request gets the same invoice");
    assert_eq!(read(&book).len(), 2);
}

/// Covers a holder that stalled while another took over, and one that writes twice.
#[test]
fn stale_holder_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let book = Book(dir.path().join("book"));
    book.enter(7, "a").unwrap();
    for token in [1, 6, 7] {
        let rejected = book.enter(token, "b").unwrap_err();
        assert!(matches!(rejected, InvoiceError::Stale { last: 7, .. }), "{rejected}");
    }
    assert_eq!(read(&book).len(), 1);
    assert_eq!(book.enter(8, "b").unwrap().number, 2);
}

/// A process that dies during a write leaves an unterminated line.
#[test]
fn torn_line_is_ignored() {
    let dir = tempfile::tempdir().unwrap();
    let (path, torn) = (dir.path().join("book"), "1 3 a\n2 4");
    fs::write(&path, torn).unwrap();
    let book = Book(path.clone());
    assert_eq!(read(&book).len(), 1);
    assert_eq!(book.enter(5, "b").unwrap().number, 2);
    assert_eq!(fs::read_to_string(&path).unwrap(), "1 3 a\n2 5 b\n");
}

#[test]
fn concurrent_writers_are_serialized() {
    let dir = tempfile::tempdir().unwrap();
    let book = Arc::new(Book(dir.path().join("book")));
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
    let invoices = read(&book);
    assert_eq!(invoices.len(), entered);
    assert!(invoices.iter().zip(1..).all(|(invoice, number)| invoice.number == number));
    assert!(invoices.windows(2).all(|two| two[0].token < two[1].token));
}
