//! Starting a projection over in a new lineage.
//!
//! Each lineage has its own cursors. One that has never moved shows that the read model has not
//! been reset in this lineage, also for a projection that stores its position itself.

use duractor_journal::Position;

use super::{
    api::{Projection, Resume},
    cursor::{Cursors, Reach, cursor_of},
};
use crate::{
    entity::erased_effect::BoxError, runtime::entity_ref::EntityRef, services::singleton::Singleton,
};

/// Returns the cursor of a projection's worker.
pub(super) fn cursor(name: &str, worker: &Singleton) -> Result<EntityRef<Cursors>, BoxError> {
    let name = match worker.lineage().number() {
        0 => name.to_owned(),
        number => format!("{name}#{number}"),
    };
    let id = cursor_of(&name, worker.shard(), worker.journal()?.shards())?;
    Ok(worker.entity::<Cursors>(id.key())?)
}

/// Returns what a cursor stores once its read model is reset. It precedes every event, because log
/// index 0 has none.
fn reset_mark() -> Position {
    Position::new(0, 1)
}

/// Returns the position that a cursor's value stands for.
pub(super) fn position(stored: Position) -> Position {
    if stored == reset_mark() { Position::ZERO } else { stored }
}

/// Returns where the projection resumes, after resetting it if the lineage is new to it.
pub(super) async fn resume<P: Projection>(
    projection: &P,
    worker: &Singleton,
) -> Result<Resume, BoxError> {
    let lineage = worker.lineage();
    if lineage.number() == 0 {
        return projection.resume(worker).await;
    }
    let cursor = cursor(P::NAME, worker)?;
    let is_new = cursor.ask(Reach { position: Position::ZERO }).await? == Position::ZERO;
    if is_new {
        let (shard, lineage) = (worker.shard().0, lineage.number());
        tracing::info!(projection = P::NAME, shard, lineage, "rebuilding in a new lineage");
        projection.reset(worker).await?;
    }
    let resume = projection.resume(worker).await?;
    if let Resume::After(at) = resume
        && ((is_new && at != Position::ZERO) || lineage.is_after(at))
    {
        return Err(format!(
            "the read model of the projection {:?} has the position {at} for {}, which is from \
             before the cluster was restored or forced; clear the read model together with its \
             positions, or do so in `Projection::reset`",
            P::NAME,
            worker.shard()
        )
        .into());
    }
    if is_new {
        cursor.ask(Reach { position: reset_mark() }).await?;
    }
    Ok(resume)
}
