//! What happens during a load: clients read their own writes, the database fails, and an operator
//! pauses, resets and upgrades the projections.

use duractor::projection::{ConsistencyToken, ProjectionError};

use super::{
    application::{ReadModels, embedded_row, empty_queues},
    database::Faults,
    models::Model,
    tables::Promise,
};
use crate::scenarios::everything::prelude::*;

const WAIT_TIMEOUT: Duration = Duration::from_millis(600);
/// How long a load waits for a new version to take over.
const TAKEOVER_MS: u64 = 3_000;

impl ReadModels {
    /// Writes up to three events at once, waits for their token on any node, and checks that
    /// readers then see the last.
    pub(super) async fn read_own_writes(&self, swarm: &Swarm, mut client: Client<'_>) -> Checked {
        // The writes that were awaited in each process's embedded read model.
        let mut local = BTreeMap::<_, Vec<_>>::new();
        while client.pause(1).await {
            let (world, diary) = (swarm.primary(), client.diary(None));
            let count = [1, 1, 2, 3][client.rng.clone().fork().index(4)];
            let numbers: Vec<_> = (0..count).map(|_: usize| client.number()).collect();
            let writes: Vec<_> = numbers.iter().copied().map(Write::Entry).collect();
            let number = numbers[count - 1];
            let (entry, began, mut token) = (Entry::Wrote(number), Instant::now(), String::new());
            let add = async |node: &Node| {
                let all = numbers.iter().copied().map(Entry::Wrote).collect();
                entities::add_with_token(node, diary, all).await.map(|it| token = it.to_string())
            };
            let id = world.any_node(&mut client.rng);
            let is_acked = client.record(&world, &writes, Some(diary), world.ask_on(id, add)).await;
            let model = self.models[client.rng.index(self.models.len())];
            // A rebuild may miss deleted events, and an erasure removes the row.
            let must_stay =
                || entities::kind_of(diary) != 1 && !swarm.state().erasing.contains(&diary);
            if !is_acked || !must_stay() || !self.database.poison.belongs_in(model, diary, entry) {
                continue;
            }
            let token: ConsistencyToken = token.parse().expect("a token's text can be parsed");
            let id = world.any_node(&mut client.rng);
            let wait = async |node: &Node| {
                node.projections().wait_for(model.name(), &token, WAIT_TIMEOUT).await
            };
            let waited = world.run_on(id, RECOVERY, wait).await;
            world
                .log_step(10, || format!("node {id} waited for {number} in {model:?}: {waited:?}"));
            match waited {
                Ok(Ok(())) if must_stay() => world.count("writes_awaited"),
                // A database's failover can begin a lineage.
                Ok(Err(ProjectionError::ForeignToken)) if swarm.has(Name::Postgres) => continue,
                Ok(Err(
                    error @ (ProjectionError::ForeignToken | ProjectionError::Unknown { .. }),
                )) => {
                    return violated(format!(
                        "S: waiting for {number} in {model:?} failed: {error}"
                    ));
                }
                _ => continue,
            }
            if model != Model::Local {
                let (site, mut sites) = (world.layout().site, self.database.sites.lock());
                let tables = sites.entry(site).or_default();
                tables.promises.push(Promise { model, diary, entry, began });
                tables.check_promises()?;
                continue;
            }
            let process = (world.number, world.place(id).last_boot());
            let Some(embedded) = self.embedded.lock().get(&process).cloned() else { continue };
            let awaited = local.entry(process).or_default();
            awaited.push((diary, entry));
            for (diary, entry) in awaited.iter() {
                let row = embedded_row(&embedded, *diary).await;
                let may_lack =
                    self.rebuilt.lock().contains(&model) || swarm.state().erasing.contains(diary);
                if row.is_ok_and(|row| !row.contains(entry)) && !may_lack {
                    return violated(format!("L: node {id} lacks {entry:?} after `wait_for`"));
                }
            }
        }
        Ok(())
    }

    pub(super) async fn inject_faults(&self, swarm: &Swarm, mut rng: Rng) {
        let (run, faults) = (&swarm.run, &self.database.faults);
        let fails = run.plan.faults.contains(&Fault::SinkError);
        *faults.lock() = Faults {
            // A slower second version lags behind the first one when it takes over.
            latency_ms: [[2, 10, 40][rng.index(3)], [5, 60, 150][rng.index(3)]],
            failure_rate: if fails { [0.02, 0.04, 0.06][rng.index(3)] } else { 0.0 },
            down_until: None,
        };
        while swarm.step().await {
            if swarm.has_faults()
                && run.injects(Fault::SinkOutage, run.plan.fault_rate / 8.0, &mut rng)
            {
                faults.lock().down_until =
                    Some(Instant::now() + Duration::from_millis(rng.below(1_000)));
            }
        }
        *faults.lock() = Faults::default();
    }

    /// Cures poison and handles dead letters.
    pub(super) async fn tend_queues(&self, swarm: &Swarm, mut client: Client<'_>) {
        self.cure(swarm.number());
        while client.pause(8).await {
            if client.rng.chance(0.6) {
                self.cure(swarm.number());
            }
            for model in self.models.iter().filter(|model| model.is_main()) {
                let empty = async |node: &Node| empty_queues(node, model.name()).await;
                // The check empties the queues if this fails.
                let _ = swarm.primary().ask(empty).await;
            }
        }
        self.cure(u64::MAX);
    }

    /// Pauses or resets a projection. An order may fail, and still take effect.
    pub(super) async fn give_order(&self, swarm: &Swarm, mut rng: Rng) {
        let (run, model) = (&swarm.run, self.models[rng.index(self.models.len())]);
        wait(rng.below(swarm.load_ms())).await;
        if run.plan.chooses("reset", 0.2, &mut rng) {
            run.recorder.fault("reset");
            self.rebuilt.lock().insert(model);
            let _ =
                swarm.primary().ask(async |it| it.projections().reset(model.name()).await).await;
        } else if run.plan.chooses("pause", 0.3, &mut rng) {
            run.recorder.fault("pause");
            let _ =
                swarm.primary().ask(async |it| it.projections().pause(model.name()).await).await;
            wait(rng.below(800)).await;
            let _ =
                swarm.primary().ask(async |it| it.projections().resume(model.name()).await).await;
        }
    }

    /// Installs a new version with a rolling restart. The load runs until it takes over.
    pub(super) async fn upgrade(&self, swarm: &Swarm, mut rng: Rng) {
        wait(rng.below(swarm.load_ms())).await;
        let world = swarm.primary();
        world.fault("upgrade");
        self.release(self.has_overlaps);
        for node in world.ids() {
            world.inject(Fault::Restart, node, 10, &mut rng);
            wait(300).await;
        }
        let (site, until) =
            (world.layout().site, Instant::now() + Duration::from_millis(TAKEOVER_MS));
        let active = || self.database.sites.lock().get(&site)?.active.get(&Model::Entries).copied();
        while active() != Some(self.newest()) && Instant::now() < until {
            wait(50).await;
        }
    }
}
