#![allow(dead_code)]
use crate::scenarios::prelude::*;
pub(crate) trait A {
    fn is_incomplete(&self) -> bool {
        true
    }
}
impl A for duractor::ProjectionStatus {}
pub(crate) trait B {
    fn has_gap(&self) -> bool {
        true
    }
}
impl<V> B for duractor::Events<V> {}
pub(crate) trait C {
    async fn erase(&self, _: &[EntityId]) -> Result<(), duractor_backup::BackupError> {
        Ok(())
    }
}
impl C for duractor_backup::Location {}
#[derive(Clone)]
pub(crate) struct SimulatedDatabase;
pub(crate) struct Image;
impl SimulatedDatabase {
    pub(crate) fn new(_: u64) -> Self {
        Self
    }
    pub(crate) fn client(&self, _: u32) -> duractor_postgres::Postgres {
        duractor_postgres::Postgres
    }
    pub(crate) fn set_loss(&self, _: u32) {}
    pub(crate) fn set_reachable(&self, _: u32, _: bool) {}
    pub(crate) fn set_running(&self, _: bool) {}
    pub(crate) fn stop_standby(&self) {}
    pub(crate) fn cancel_waiting_commits(&self) -> usize {
        0
    }
    pub(crate) fn promote_standby(&self) {}
    pub(crate) fn dump(&self) -> Image {
        Image
    }
    pub(crate) fn restore(&self, _: &Image) {}
    pub(crate) fn heal(&self) {}
    pub(crate) fn expire_deletions(&self) {}
    pub(crate) fn contains(&self, _: &[u8]) -> bool {
        false
    }
}
pub(crate) const NEW: bool = false;
