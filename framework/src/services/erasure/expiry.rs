//! The backups that still have the data of a purged erasure.
//!
//! The register does not record when the earlier backups have expired. That takes days, and must
//! hold up neither splits nor later erasures, so each request for a status checks the location.

use std::{sync::Weak, time::Duration};

use tokio::time::timeout;

use super::model::{ErasureStage, ErasureStatus};
use crate::{
    runtime::node_context::NodeContext,
    services::backup::{Archiver, has_backups},
};

const EXPIRY_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns a purged erasure as expiring, unless the backups from before it are known to be gone.
pub(super) async fn with_backups(shared: &NodeContext, status: ErasureStatus) -> ErasureStatus {
    let Some(purged) = status.purged.filter(|_| has_backups(shared)) else { return status };
    let expired = match shared.state::<Archiver>().get().and_then(Weak::upgrade) {
        Some(archiver) => timeout(EXPIRY_TIMEOUT, archiver.has_expired(purged))
            .await
            .unwrap_or_else(|_| Err("the location did not respond".to_owned())),
        None => Err("no archiver runs".to_owned()),
    };
    let reason = match expired {
        Ok(true) => return status,
        Ok(false) => "the earlier ones have the data until retention removes them".to_owned(),
        Err(reason) => reason,
    };
    let waiting_for = Some(format!("the backups: {reason}"));
    ErasureStatus { stage: ErasureStage::Expiring, waiting_for, ..status }
}
