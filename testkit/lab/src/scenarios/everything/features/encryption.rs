//! Encryption at rest, with rotations of the key. No file or backup object has a diary's plaintext.

use super::{super::prelude::*, restoring};

pub(crate) struct Encryption;

impl Encryption {
    pub(crate) fn new(run: &Run, rng: &mut Rng) -> Self {
        add_key(run, rng);
        Self
    }
}

/// Puts a new key first. Each node notices within a second.
fn add_key(run: &Run, rng: &mut Rng) {
    let mut bytes = [0; 32];
    rng.fill(&mut bytes);
    run.keys.0.lock().splice(..0, MasterKey::from_bytes(&bytes).ok());
}

/// Fails if a deployment's disks or backups have the plaintext of any diary.
pub(crate) fn check_concealed(world: &World) -> Checked {
    match world.find(&entities::secret_of(0)[1..], true, None) {
        Some(place) => violated(format!("S: {place} has encrypted data in plaintext")),
        None => Ok(()),
    }
}

impl Feature for Encryption {
    fn configure(&self, world: &World, _: &Process, config: &mut Config, env: &Env) {
        if let Some(keyring) = world.run.keyring(env) {
            config.encryption.set_keyring(keyring);
        }
    }

    fn operate<'a>(&'a self, swarm: &'a Swarm, mut rng: Rng) -> Step<'a> {
        Box::pin(async move {
            if rng.chance(0.3) {
                wait(rng.below(swarm.load_ms())).await;
                add_key(&swarm.run, &mut rng);
                swarm.run.recorder.count("keys_rotated");
            }
            Ok(())
        })
    }

    fn mistakes<'a>(&'a self, swarm: &'a Swarm, rng: Rng) -> Vec<Mistake<'a>> {
        vec![mistake("old_key_removed", swarm.has(Name::Backups), remove_old_keys(swarm, rng))]
    }

    fn check<'a>(&'a self, swarm: &'a Swarm, _: Rng) -> Step<'a> {
        swarm.run.acted(Name::Encryption, swarm.contents().written());
        Box::pin(async move { swarm.worlds().iter().try_for_each(|world| check_concealed(world)) })
    }
}

/// Rotates the key, and removes the old ones as soon as no node needs them, although backups do.
async fn remove_old_keys(swarm: &Swarm, mut rng: Rng) -> Checked {
    let run = &swarm.run;
    add_key(run, &mut rng);
    let current = run.keys.0.lock().first().map(MasterKey::id);
    for world in swarm.worlds() {
        for id in world.ids() {
            let is_done = async |node: &Node| match node.encryption_status() {
                status if status.current() == current && status.is_complete() => Ok(()),
                status => Err(format!("{status:?}")),
            };
            world.eventually("the rotation", async || world.ask_on(id, &is_done).await).await?;
        }
    }
    let old = run.keys.0.lock().split_off(1);
    restoring::until_truthful(swarm, &mut rng).await?;
    run.keys.0.lock().extend(old);
    restoring::until_healed(swarm, &mut rng).await
}
