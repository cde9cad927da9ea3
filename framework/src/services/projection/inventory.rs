//! The entity that lists every version of a projection that has run, so that an erasure can wait
//! for the read models that no longer do.
//!
//! It omits local sinks whose [files](super::files) the nodes remove by themselves.

use std::sync::Arc;

use duractor_journal::{EntityId, ShardId};
use serde::{Deserialize, Serialize};

use super::{
    controls::{COMMAND_TIMEOUT, control},
    files,
};
use crate::{
    Command, Event,
    entity::{
        context::Context,
        effect::{Effect, Handle, Persist},
        error::AskError,
        event_sourced::EventSourced,
        settings::EntitySettings,
    },
    runtime::{dispatch, node_context::NodeContext, readers::Reader},
    support::task::deadline,
};

/// One version's read model. Stored, so the field order must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Model {
    name: String,
    version: u32,
    /// The kinds whose data it may have. Empty once an operator has removed it.
    kinds: Vec<String>,
}

pub(crate) struct Inventories;

#[derive(Debug, Clone, PartialEq, Eq, Event)]
pub(crate) enum Listed {
    /// Adds or replaces a read model.
    #[event(name = "listed")]
    Listed { model: Model },
}

/// An idempotent change of the list. Exchanged between releases, so append new variants.
#[derive(Debug, Clone, Serialize, Deserialize)]
enum Edit {
    /// Adds a version that runs, or further kinds of it.
    Running(Model),
    /// Adds a retired version, unless it is listed or was forgotten.
    Retired(Model),
    /// Empties the kinds of a listed version.
    Forget(Model),
}

/// Makes the change, if there is one, and replies with the list.
#[derive(Debug, Clone, Command)]
#[command(reply = Vec<Model>, name = "update")]
pub(crate) struct Update {
    edit: Option<Edit>,
}

impl Model {
    fn is(&self, name: &str, version: u32) -> bool {
        self.name == name && self.version == version
    }
}

impl EventSourced for Inventories {
    const KIND: &'static str = "duractor.read-models";
    type State = Vec<Model>;
    type Event = Listed;
    type Commands = (Update,);

    fn apply(models: &mut Vec<Model>, Listed::Listed { model }: &Listed) {
        models.retain(|it| !it.is(&model.name, model.version));
        models.push(model.clone());
    }

    fn settings(&self) -> EntitySettings {
        EntitySettings::default().dedup_count(0)
    }
}

impl Handle<Update> for Inventories {
    fn handle(&self, models: &Vec<Model>, update: Update, _: &Context) -> Effect<Self, Vec<Model>> {
        let listed = |of: &Model| models.iter().find(|it| it.is(&of.name, of.version));
        let changed = match update.edit {
            None => None,
            Some(Edit::Running(mut model)) => {
                model.kinds.extend(listed(&model).map(|it| it.kinds.clone()).unwrap_or_default());
                model.kinds.sort();
                model.kinds.dedup();
                Some(model)
            }
            Some(Edit::Retired(model)) => Some(model).filter(|it| listed(it).is_none()),
            Some(Edit::Forget(model)) => Some(model).filter(|it| listed(it).is_some()),
        };
        match changed.filter(|model| !models.contains(model)) {
            Some(model) => Self::persist(Listed::Listed { model }).reply(Vec::clone),
            None => Effect::reply(models.clone()),
        }
    }
}

async fn update(shared: &Arc<NodeContext>, edit: Option<Edit>) -> Result<Vec<Model>, AskError> {
    let id = EntityId::new(Inventories::KIND, "all")?;
    dispatch::ask(shared, &id, &Update { edit }, (true, deadline(COMMAND_TIMEOUT))).await
}

/// Lists a registered version. Returns `false` if that must be tried again later.
pub(super) async fn add(shared: &Arc<NodeContext>, reader: &Reader) -> bool {
    let readers = &shared.observed.readers;
    if reader.is_local {
        // A sink creates its directory when it starts.
        if !readers.read(reader, ShardId(0), |it| it.has_started && it.error.is_none()) {
            return false;
        }
        if !files::lacks_dir(shared, reader.name).await {
            return true;
        }
    } else if readers.controls().is_none() && control(shared, Vec::new()).await.is_err() {
        return false;
    }
    let kinds = reader.kinds.iter().map(|kind| (*kind).to_owned()).collect();
    let model = Model { name: reader.name.to_owned(), version: reader.version, kinds };
    let edit = if readers.is_retired(reader) { Edit::Retired(model) } else { Edit::Running(model) };
    update(shared, Some(edit)).await.is_ok()
}

/// Records that a version's read model no longer exists. Returns whether it was ever listed.
pub(super) async fn forget(
    shared: &Arc<NodeContext>,
    name: &str,
    version: u32,
) -> Result<bool, AskError> {
    let model = Model { name: name.to_owned(), version, kinds: Vec::new() };
    let models = update(shared, Some(Edit::Forget(model))).await?;
    Ok(models.iter().any(|it| it.is(name, version)))
}

/// The listed read models.
pub(crate) struct Inventory(Vec<Model>);

impl Inventory {
    pub(crate) async fn read(shared: &Arc<NodeContext>) -> Result<Self, AskError> {
        update(shared, None).await.map(Self)
    }

    /// Returns why an erasure must wait, if a read model of its kind does not run on this node. A
    /// standby waits for none, because its projections start over when it is promoted.
    pub(crate) fn obstacle(&self, shared: &NodeContext, kind: &str) -> Option<String> {
        if !shared.admission.is_active() || planted!(RetiredModelsIgnored) {
            return None;
        }
        let readers = &shared.observed.readers;
        let running = || readers.all().iter().filter(|it| !readers.is_retired(it));
        let Model { name, version, .. } = (self.0.iter())
            .filter(|model| model.kinds.iter().any(|it| it == kind))
            .find(|model| !running().any(|it| model.is(it.name, it.version)))?;
        Some(format!(
            "version {version} of the projection {name} does not run; run it again, or remove its \
             data and run `duractor projections forget {name} --version {version}`"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{golden, schema::golden_command};

    #[test]
    fn encodings_are_stable() {
        let model = || Model { name: "p".into(), version: 2, kinds: vec!["k".into()] };
        golden::<Listed>(&[(&[Listed::Listed { model: model() }], "listed", 1, "01700201016b")]);
        let [running, retired, forget] = [Edit::Running, Edit::Retired, Edit::Forget]
            .map(|it| Update { edit: Some(it(model())) });
        golden_command(&[
            (&running, 1, "update:010001700201016b"),
            (&retired, 1, "update:010101700201016b"),
            (&forget, 1, "update:010201700201016b"),
        ]);
    }
}
