//! [Workflows](super::super::errands) that diaries start. The history has each answer at most once,
//! and counts as settled once it has them all. Each call has one key, even after a restore. Every run
//! ends and keeps its progress value, and its child is deleted.

use duractor::workflow::{Run, Status, WorkflowStatus};

use super::{
    super::{
        entities::{ASK_TIMEOUT, Errand},
        errands::Chore,
        prelude::*,
    },
    activities::check_keys,
};

pub(crate) struct Workflows;

impl Feature for Workflows {
    fn work<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(Client::new(swarm, rng).start_work(3, Entry::Started))
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        let is_start = |entry| matches!(entry, Entry::Started(_));
        swarm.run.acted(Name::Workflows, swarm.contents().having(is_start));
        Box::pin(async move {
            for (diary, entry) in swarm.contents().entries() {
                let Entry::Started(write) = entry else { continue };
                let check = async |node: &Node| check_end(node, diary, write).await;
                swarm.retry(&format!("the end of errand {write}"), check).await?;
                swarm.run.recorder.count("errands_ended");
            }
            check_keys(swarm)
        })
    }
}

async fn check_end(node: &Node, diary: usize, write: u64) -> Result<(), BoxError> {
    let (tenant, key) = (node.tenant(entities::tenant_of(diary)), write.to_string());
    let (errand, chore) = (tenant.entity::<Run<Errand>>(&key)?, tenant.entity::<Run<Chore>>(&key)?);
    let found = (
        errand.ask(Status::default()).timeout(ASK_TIMEOUT).await?,
        errand.progress().await?,
        chore.ask(Status::default()).timeout(ASK_TIMEOUT).await?,
    );
    if found != (WorkflowStatus::Finished(Ok(())), Some(write), WorkflowStatus::NotStarted) {
        return Err(format!("its status, its progress and its child are {found:?}").into());
    }
    Ok(())
}
