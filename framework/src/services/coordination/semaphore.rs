//! Distributed semaphores.

use std::time::Duration;

use super::{
    acquire::{Guard, HolderInfo, PermitHandle},
    error::CoordinationError,
    permits::{MAX_PERMITS, Semaphores},
    session::Session,
};

/// A session's handle to a cluster-wide semaphore. Sessions acquire its permits in arrival order,
/// so a large request is not overtaken by smaller ones.
///
/// Created by [`Node::semaphore`](crate::Node::semaphore) or [`Session::semaphore`]. Cheap to
/// clone.
#[derive(Clone)]
pub struct Semaphore {
    handle: PermitHandle<Semaphores>,
    permits: u32,
}

impl Session {
    /// Returns this session's handle to the named semaphore. `permits` must be from 1 to 10,000,
    /// and the same for all users of the semaphore. A different number takes effect only once no
    /// permits are held.
    ///
    /// # Errors
    ///
    /// - [`CoordinationError::Invalid`] if `permits` is out of range.
    /// - [`CoordinationError::Ask`] if the name is invalid or the node has shut down.
    pub fn semaphore(&self, name: &str, permits: u32) -> Result<Semaphore, CoordinationError> {
        if !(1..=MAX_PERMITS).contains(&permits) {
            let name = name.to_owned();
            let reason = "a semaphore must have 1 to 10000 permits";
            return Err(CoordinationError::Invalid { name, wanted: permits, reason });
        }
        Ok(Semaphore { handle: PermitHandle::new(self, name, permits)?, permits })
    }
}

impl Semaphore {
    /// Returns the semaphore's name.
    #[must_use]
    pub fn name(&self) -> &str {
        self.handle.name()
    }

    fn check(&self, permits: u32) -> Result<(), CoordinationError> {
        if (1..=self.permits).contains(&permits) {
            return Ok(());
        }
        let name = self.name().to_owned();
        let reason = "the number of permits must be between 1 and the semaphore's size";
        Err(CoordinationError::Invalid { name, wanted: permits, reason })
    }

    /// Acquires `permits` permits, all or none, waiting for at most `timeout`. Otherwise behaves
    /// like [`Lock::try_acquire`](crate::coordination::Lock::try_acquire), including when the future is dropped.
    ///
    /// # Errors
    ///
    /// - [`CoordinationError::Invalid`] if `permits` is zero or exceeds the semaphore's size.
    /// - [`CoordinationError::Timeout`] if the permits did not become available in time.
    /// - [`CoordinationError::OtherSize`] if the semaphore is in use with a different size.
    /// - The other errors of [`Lock::try_acquire`](crate::coordination::Lock::try_acquire), except that deadlocks
    ///   are not detected.
    ///
    /// No error leaves permits held.
    pub async fn try_acquire(
        &self,
        permits: u32,
        timeout: Duration,
    ) -> Result<Guard, CoordinationError> {
        self.check(permits)?;
        self.handle.acquire(permits, Some(timeout)).await
    }

    /// Acquires `permits` permits, all or none, waiting without a time limit.
    ///
    /// # Errors
    ///
    /// The same as for [`try_acquire`](Self::try_acquire), except that it never times out.
    pub async fn acquire(&self, permits: u32) -> Result<Guard, CoordinationError> {
        self.check(permits)?;
        self.handle.acquire(permits, None).await
    }

    /// Returns the current holders.
    ///
    /// # Errors
    ///
    /// Returns [`CoordinationError::Ask`] if the request to the semaphore's entity fails.
    pub async fn holders(&self) -> Result<Vec<HolderInfo>, CoordinationError> {
        self.handle.holders().await
    }

    /// Returns the number of permits that are currently available.
    ///
    /// # Errors
    ///
    /// Returns [`CoordinationError::Ask`] if the request to the semaphore's entity fails.
    pub async fn free(&self) -> Result<u32, CoordinationError> {
        let holding = self.handle.holding().await?;
        let taken: u32 = holding.holders.iter().map(|holder| holder.permits).sum();
        Ok(holding.size.max(self.permits).saturating_sub(taken))
    }
}
