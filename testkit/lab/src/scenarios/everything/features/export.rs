//! Imports under load, and exports of everything. An import of an export has the same states, and a
//! dry run fails whenever the real run does. The feature includes operators' [`repairs`].

use duractor::export::{Import, ImportError, Selection};

use super::{
    super::{
        entities::{DIARIES, IMPORTED, KINDS},
        prelude::*,
    },
    repairs,
};

pub(crate) struct Export;

async fn import(node: &Node, lines: &[u8], is_dry_run: bool) -> Result<(), ImportError> {
    let import = Import::read(lines, || Ok(std::io::Cursor::new(Vec::new())))?;
    node.import(import.dry_run(is_dry_run)).await.map(drop)
}

impl Feature for Export {
    fn register(&self, _: &World, _: &Process, builder: NodeBuilder) -> NodeBuilder {
        repairs::register(builder)
    }

    fn work<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Step<'a> {
        Box::pin(repairs::work(swarm, rng))
    }

    /// Appends an entry to a diary by importing a line, until that is acknowledged.
    fn operate<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            wait(rng.below(swarm.load_ms())).await;
            let diary = IMPORTED + rng.index(swarm.diaries()) / DIARIES * DIARIES;
            let read = async |node: &Node| entities::read(node, diary, false).await;
            let Some(entries) = swarm.retry("a diary", read).await? else { return Ok(()) };
            let (mut client, id) = (Client::new(swarm, rng), entities::id_of(diary));
            let number = client.number();
            let line = serde_json::json!({
                "tenant": id.tenant(),
                "kind": id.kind(),
                "key": id.local_key(),
                "seq": entries.len() + 1,
                "name": "added",
                "payload": {"entry": {"Wrote": number}},
            });
            let line = line.to_string();
            let attempt = async || {
                let call = async |node: &Node| import(node, line.as_bytes(), false).await;
                let is_acked = client.attempt(Write::Entry(number), Some(diary), call).await;
                is_acked.then_some(()).ok_or_else(|| "see the trace".to_owned())
            };
            swarm.primary().eventually("an import", attempt).await?;
            swarm.run.recorder.count("imports_under_load");
            Ok(())
        })
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        Box::pin(async move {
            repairs::check(swarm).await?;
            if swarm.state().load + 1 < swarm.run.plan.loads_ms.len() {
                return Ok(());
            }
            let expected = swarm.contents();
            // An export of tiered events takes long, so each chunk is a call of its own.
            let export = async || {
                let world = swarm.primary();
                let (id, mut lines) = (world.next_node(), Vec::new());
                let begin = async |node: &Node| node.export(Selection::default()).await;
                let mut chunks = world.ask_on(id, begin).await?;
                while let Some(chunk) = world.ask_on(id, async |_| chunks.try_next().await).await? {
                    lines.extend_from_slice(&chunk);
                }
                Ok(lines)
            };
            let lines = swarm.primary().eventually("an export", export).await?;
            swarm.defer(move |swarm, rng| Box::pin(check_export(swarm, lines, expected, rng)));
            Ok(())
        })
    }
}

async fn check_export(swarm: &Swarm, lines: Vec<u8>, expected: Contents, mut rng: Rng) -> Checked {
    let world = swarm.add_world(swarm.scratch_layout(), &mut rng);
    world.resume().await?;
    let dry_run = world.ask(async |node| import(node, &lines, true).await).await;
    let imported = world.ask(async |node| import(node, &lines, false).await).await;
    match (&dry_run, &imported) {
        (Ok(()), Ok(())) => {}
        // Multi-site entities cannot be imported.
        (dry, Err(_)) if swarm.has(Name::Sites) && dry.is_err() => {
            let is_wanted = |line: &&[u8]| {
                let line: serde_json::Value = serde_json::from_slice(line).unwrap_or_default();
                line["kind"] == "purse" || KINDS.iter().any(|kind| line["kind"] == *kind)
            };
            let lines: Vec<_> =
                lines.split_inclusive(|it| *it == b'\n').filter(is_wanted).collect();
            let lines = lines.concat();
            world.retry("an import", async |node| import(node, &lines, false).await).await?;
        }
        _ => return violated(format!("S: the dry run gave {dry_run:?}, the import {imported:?}")),
    }
    let mut found = swarm.read(&world).await?;
    world.finish().await;
    // An export omits erased entities.
    for (diary, entries) in found.diaries.iter_mut().enumerate() {
        entries.take_if(|entries| entries.is_empty() && expected.is_erased(diary));
    }
    if found != expected {
        return violated(format!("A: an imported export has {found:?}, not {expected:?}"));
    }
    let erased = (0..swarm.diaries()).filter(|diary| found.is_erased(*diary));
    swarm.run.acted(Name::Export, erased.map(entities::id_of).chain(found.written()));
    Ok(())
}
