//! Encryption at rest: creating and rotating the data keys.
//!
//! All nodes read the same rows, so the keys change only once every live node asks for the same
//! master key. A rotation wraps the existing data keys with it, and adds one for new rows.

mod keys;
mod plaintext;

use std::{sync::Arc, time::Duration};

use duractor_journal::encryption::Keyring;
use tokio::time::sleep;

pub(crate) use self::keys::{cipher_for, load, usage, write};
use crate::{
    database::{DataKeyId, Failure},
    session::Session,
};

const INTERVAL: Duration = Duration::from_secs(1);

/// Starts following the node's master keys, if it has any.
pub(crate) fn start(session: &Arc<Session>) {
    if session.settings.keyring.is_some() {
        session.spawn(run(session.clone()));
        session.spawn(plaintext::run(session.clone()));
    }
}

async fn run(session: Arc<Session>) {
    let mut awaited = Vec::new();
    loop {
        sleep(INTERVAL).await;
        match adopt_master_key(&session).await {
            Ok(nodes) if nodes == awaited || nodes.is_empty() => awaited = nodes,
            Ok(nodes) => {
                tracing::warn!(
                    ?nodes,
                    "the database is not encrypted with this node's first key until these nodes \
                     have the same first key, run this release, and unset journal.allow_plaintext"
                );
                awaited = nodes;
            }
            Err(error) => tracing::debug!(%error, "cannot check the encryption keys; will retry"),
        }
    }
}

/// Moves the database to this node's current master key. Returns the nodes that prevent this.
pub(crate) async fn adopt_master_key(session: &Session) -> Result<Vec<u32>, Failure> {
    let Some(keyring) = &session.settings.keyring else { return Ok(Vec::new()) };
    let (cipher, stored) = load(session).await?;
    if stored.wrapped.is_empty() && session.settings.allow_plaintext {
        return Ok(Vec::new());
    }
    let master = keyring.current();
    let wanted = Some(master.to_string());
    let differing = stored.nodes.iter().filter(|it| it.master != wanted);
    let (me, others): (Vec<_>, Vec<_>) = differing.partition(|it| it.session == session.id);
    if !me.is_empty() {
        session.database.ask_for(session.id, master).await?;
    }
    if !stored.wrapped.is_empty() && cipher.masters().all(|it| it == master) {
        return Ok(Vec::new());
    }
    if others.is_empty() {
        let wrapped = rotated(session, keyring, &stored.wrapped)?;
        if keyring.current() == master {
            let by = (session.id, master);
            match session.database.change_keys(by, cipher.newest(), wrapped).await {
                // Another node was faster.
                Ok(()) | Err(Failure::OutdatedKey) => drop(load(session).await?),
                Err(failure) => return Err(failure),
            }
        }
    }
    Ok(others.iter().map(|it| it.node).collect())
}

/// Returns the data keys and a new one, all wrapped by the current master key.
fn rotated(
    session: &Session,
    keyring: &Keyring,
    wrapped: &[(DataKeyId, Vec<u8>)],
) -> Result<Vec<(DataKeyId, Vec<u8>)>, Failure> {
    let mut all = Vec::new();
    for (id, key) in wrapped {
        all.push((*id, keyring.rewrap(key)?.to_vec()));
    }
    let id = DataKeyId(session.env.entropy.next_u64() as i32 | 1);
    all.push((id, keyring.new_data_key()?.1.to_vec()));
    Ok(all)
}
