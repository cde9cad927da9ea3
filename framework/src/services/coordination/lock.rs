//! Distributed locks.

use std::time::Duration;

use super::{
    acquire::{Guard, HolderInfo, PermitHandle},
    error::CoordinationError,
    permits::Locks,
    session::Session,
};

/// A session's handle to a cluster-wide lock. One session holds the lock at a time, in first-come,
/// first-served order.
///
/// Created by [`Node::lock`](crate::Node::lock) or [`Session::lock`]. Cheap to clone.
///
/// The lock is not reentrant: a session that holds it and acquires it again waits for itself.
///
/// # Examples
///
/// ```
/// # use duractor::Node;
/// # use std::time::Duration;
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let dir = tempfile::tempdir()?;
/// # let node = Node::builder(dir.path()).start().await?;
/// let guard = node.lock("invoices.csv")?.try_acquire(Duration::from_secs(5)).await?;
/// if guard.is_held() {
///     println!("write with fencing token {}", guard.token());
/// }
/// guard.release().await?;
/// # node.shutdown().await;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Lock {
    handle: PermitHandle<Locks>,
}

impl Session {
    /// Returns this session's handle to the named lock.
    ///
    /// # Errors
    ///
    /// Returns [`CoordinationError::Ask`] if the name is invalid or the node has shut down.
    pub fn lock(&self, name: &str) -> Result<Lock, CoordinationError> {
        Ok(Lock { handle: PermitHandle::new(self, name, 1)? })
    }
}

impl Lock {
    /// Returns the lock's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.handle.name()
    }

    /// Acquires the lock, waiting for at most `timeout`. Sessions are served in arrival order. With
    /// a zero timeout, the lock is acquired only if it is free.
    ///
    /// Dropping the future cancels the acquisition and releases the lock if it was already granted.
    ///
    /// # Errors
    ///
    /// - [`CoordinationError::Timeout`] if other sessions held the lock throughout, or its shard
    ///   had no owner.
    /// - [`CoordinationError::Deadlock`] if deadlock detection aborted this session's wait.
    /// - [`CoordinationError::TooManyWait`], [`CoordinationError::TooManyTickets`] or
    ///   [`CoordinationError::TooManySessions`] if a limit was reached.
    /// - [`CoordinationError::SessionEnded`] if the session has ended.
    /// - [`CoordinationError::Ask`] if the request to the lock's entity failed.
    ///
    /// No error leaves the lock held.
    pub async fn try_acquire(&self, timeout: Duration) -> Result<Guard, CoordinationError> {
        self.handle.acquire(1, Some(timeout)).await
    }

    /// Acquires the lock, waiting without a time limit.
    ///
    /// # Errors
    ///
    /// The same as for [`try_acquire`](Self::try_acquire), except that it never times out.
    pub async fn acquire(&self) -> Result<Guard, CoordinationError> {
        self.handle.acquire(1, None).await
    }

    /// Returns the current holder, if any.
    ///
    /// # Errors
    ///
    /// Returns [`CoordinationError::Ask`] if the request to the lock's entity fails.
    pub async fn holder(&self) -> Result<Option<HolderInfo>, CoordinationError> {
        Ok(self.handle.holders().await?.pop())
    }

    /// Returns the number of sessions currently waiting for the lock.
    ///
    /// # Errors
    ///
    /// Returns [`CoordinationError::Ask`] if the request to the lock's entity fails.
    pub async fn waiting(&self) -> Result<u64, CoordinationError> {
        Ok(self.handle.holding().await?.waiting)
    }
}
