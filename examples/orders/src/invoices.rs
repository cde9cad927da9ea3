//! The invoice book: a file that all nodes write to, one at a time.
//!
//! A cluster lock decides which node may write, and its fencing token is stored with each line. A
//! holder that stalled while its lease expired may resume and try to write, so the file rejects a
//! token that is not higher than the last one in it. Invoice numbers therefore have no gaps or
//! duplicates, whatever happens to the nodes.
//!
//! The token must be checked by the resource being written to, atomically with the write. Here,
//! [`Book::enter`] does so under an OS file lock, which works for processes on one machine. Over a
//! network, the server that holds the file would do the check.

use std::{
    fs::File,
    io::{self, Write},
    path::PathBuf,
    time::Duration,
};

use duractor::{Node, coordination::CoordinationError};

/// The lock's name.
const LOCK: &str = "invoices";
/// How long a request waits for the lock.
const LOCK_TIMEOUT: Duration = Duration::from_secs(4);
/// How long after its last heartbeat a dead node loses the lock.
///
/// This is a few times the duration of a failover, which takes about a second. A node that stalls
/// for longer loses the lock, and its token becomes stale.
pub(crate) const LEASE: Duration = Duration::from_secs(3);

/// Error returned when an invoice cannot be written.
#[derive(Debug, thiserror::Error)]
pub enum InvoiceError {
    /// A later lock holder has already written. Nothing was written.
    #[error("fencing token {token} is stale: the invoice book already has token {last}")]
    Stale { token: u64, last: u64 },
    /// The lock could not be acquired. Nothing was written.
    #[error(transparent)]
    Lock(#[from] CoordinationError),
    /// The book cannot be read or written. A partially written line is truncated by the next write.
    #[error("cannot access the invoice book: {0}")]
    File(#[from] io::Error),
}

/// The invoice file, which need not exist. Each line is one invoice: `number token order`.
#[derive(Debug, Clone)]
pub struct Book(pub PathBuf);

/// One line of the book.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Invoice {
    /// The invoice number, starting at 1.
    pub number: u64,
    /// The fencing token under which the invoice was written.
    pub token: u64,
    pub order: String,
}

impl Book {
    /// Returns the order's invoice, writing it under the cluster lock if there is none.
    /// Retrying after an error is safe, because an order that has an invoice gets the same one.
    pub async fn invoice(&self, node: &Node, order: &str) -> Result<Invoice, InvoiceError> {
        let guard = node.lock(LOCK)?.try_acquire(LOCK_TIMEOUT).await?;
        let (book, order, token) = (self.clone(), order.to_owned(), guard.token());
        let entered = node.env().offload(move || book.enter(token, &order)).await;
        if let Err(error) = guard.release().await {
            tracing::warn!(%error, "failed to release the invoice book's lock; it will be free \
                                    when its lease expires");
        }
        entered.unwrap_or_else(|| Err(io::Error::other("the invoice was not written").into()))
    }

    /// Writes an invoice for the order under `token`, unless it already has one. The token must be
    /// higher than the last one in the book. Blocks on disk I/O.
    pub fn enter(&self, token: u64, order: &str) -> Result<Invoice, InvoiceError> {
        let mut file = File::options().read(true).append(true).create(true).open(&self.0)?;
        file.lock()?;
        let (invoices, end) = read(&file)?;
        if let Some(has) = invoices.iter().find(|invoice| invoice.order == order) {
            return Ok(has.clone());
        }
        let (number, last) = invoices.last().map_or((0, 0), |last| (last.number, last.token));
        if token <= last {
            return Err(InvoiceError::Stale { token, last });
        }
        let invoice = Invoice { number: number + 1, token, order: order.to_owned() };
        file.set_len(end)?;
        file.write_all(format!("{} {token} {order}\n", invoice.number).as_bytes())?;
        file.sync_data()?;
        if end == 0
            && let Some(dir) = self.0.canonicalize()?.parent()
        {
            // A new file is durable only once its directory is synced too.
            File::open(dir)?.sync_all()?;
        }
        Ok(invoice)
    }
}

/// Returns the invoices and the offset at which the last one ends. An unterminated line was left by
/// a crashed process and is ignored.
pub fn read(file: &File) -> io::Result<(Vec<Invoice>, u64)> {
    let text = io::read_to_string(file)?;
    let end = text.rfind('\n').map_or(0, |at| at + 1);
    let bad = |line| io::Error::other(format!("{line:?} is not a valid invoice line"));
    let invoices = text[..end].lines().map(|line| parse(line).ok_or_else(|| bad(line)));
    Ok((invoices.collect::<Result<_, _>>()?, end as u64))
}

fn parse(line: &str) -> Option<Invoice> {
    let mut words = line.splitn(3, ' ');
    let number = words.next()?.parse().ok()?;
    let token = words.next()?.parse().ok()?;
    Some(Invoice { number, token, order: words.next()?.to_owned() })
}
