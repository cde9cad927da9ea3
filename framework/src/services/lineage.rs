//! The entity that records the lineage, through which any node can resume paused work.

use crate::{
    Command,
    cluster::model::lineage::{LINEAGE_KIND, LineageEvent, LineageState},
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
};

pub(crate) struct Lineages;

/// Resumes paused work. Replies whether it was paused.
#[derive(Debug, Clone, Command)]
#[command(reply = bool, name = "resume")]
pub(crate) struct ResumeWork {}

impl EventSourced for Lineages {
    const KIND: &'static str = LINEAGE_KIND;
    type State = LineageState;
    type Event = LineageEvent;
    type Commands = (ResumeWork,);

    fn apply(state: &mut LineageState, event: &LineageEvent) {
        state.apply(event);
    }

    fn settings(&self) -> EntitySettings {
        // The command is idempotent, so duplicates need no tracking.
        EntitySettings::default().dedup_count(0)
    }
}

impl Handle<ResumeWork> for Lineages {
    fn handle(&self, state: &LineageState, _: ResumeWork, _: &Context) -> Effect<Self, bool> {
        match state.paused {
            true => Self::persist(LineageEvent::Resumed).reply_with(true),
            false => Effect::reply(false),
        }
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn command_encoding_is_stable() {
        crate::golden_command(&[(&super::ResumeWork {}, 1, "resume:")]);
    }
}
