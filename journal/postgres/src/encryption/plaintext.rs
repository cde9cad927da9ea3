//! Encrypting the rows that are older than the first data key.

use std::{sync::Arc, time::Duration};

use duractor_journal::{Position, ShardId, follow::Filter};
use duractor_snapshot::Criteria;
use tokio::time::{Instant, sleep};

use super::keys::{load, write};
use crate::{
    cipher::is_encrypted,
    database::{EventRow, FIRST, Failure, Plaintext, Rows, SnapshotRow},
    row::checksum_of,
    session::Session,
};

const INTERVAL: Duration = Duration::from_secs(1);
/// The size of the rows that one statement replaces. Each counts as at least 1 KiB.
const STEP_BYTES: usize = 1 << 20;

/// Encrypts the older rows while this node owns shard 0.
pub(super) async fn run(session: Arc<Session>) {
    loop {
        sleep(INTERVAL).await;
        if session.keys.lock().1.plaintext.is_some()
            && let Err(error) = encrypt_all(&session).await
        {
            tracing::warn!(%error, "cannot encrypt the database's older rows; will retry");
        }
    }
}

async fn encrypt_all(session: &Session) -> Result<(), Failure> {
    while session.held(FIRST).is_ok() {
        let began = Instant::now();
        match load(session).await?.1.plaintext {
            Some(Plaintext::Events(shard, after)) => encrypt_events(session, shard, after).await?,
            Some(Plaintext::Snapshots) => encrypt_snapshots(session).await?,
            None => break,
        }
        // This leaves the database at least half of the time.
        sleep(began.elapsed().min(INTERVAL)).await;
    }
    Ok(())
}

/// Encrypts a shard's next events. Those of erased entities are left to the compaction.
async fn encrypt_events(session: &Session, shard: ShardId, after: Position) -> Result<(), Failure> {
    let all = Filter::default();
    let page = session.database.page(
        Rows { shard, label: shard },
        (after, Position::MAX),
        &all,
        true,
        STEP_BYTES as i64,
    );
    let (mut rows, _) = page.await?;
    // Every event that follows an encrypted one was written with a key.
    let is_past_the_end = |row: &EventRow| is_encrypted(row) && row.checksum == checksum_of(row);
    let next = match (rows.last(), shard.0.checked_sub(1)) {
        (Some(last), _) if !is_past_the_end(last) => Plaintext::Events(shard, last.position),
        (_, Some(lower)) => Plaintext::Events(ShardId(lower), Position::ZERO),
        (_, None) => Plaintext::Snapshots,
    };
    rows.retain(|row| !is_encrypted(row));
    let step = (Plaintext::Events(shard, after), next);
    write(session, |cipher| {
        let rows = rows.iter().map(|row| cipher.encrypt_event(row.clone())).collect();
        session.database.replace_events(cipher.newest(), step, rows)
    })
    .await
}

async fn encrypt_snapshots(session: &Session) -> Result<(), Failure> {
    let database = &session.database;
    let mut rows = Vec::new();
    let mut bytes = 0;
    let mut listed = database.list(None).await?;
    while let Some(last) = listed.last().cloned() {
        for (entity, seq) in listed {
            let row = database.load(entity, Criteria::at(seq)).await?;
            let Some(row) = row.filter(|row| !row.is_encrypted) else { continue };
            bytes += 1024 + row.snapshot.state.len();
            rows.push(row);
            if bytes >= STEP_BYTES {
                replace_snapshots(session, &rows).await?;
                rows.clear();
                bytes = 0;
            }
        }
        listed = database.list(Some(last)).await?;
    }
    replace_snapshots(session, &rows).await?;
    write(session, |cipher| database.end_plaintext(cipher.newest())).await
}

async fn replace_snapshots(session: &Session, rows: &[SnapshotRow]) -> Result<(), Failure> {
    write(session, |cipher| {
        let rows = rows.iter().map(|row| cipher.encrypt_snapshot(row.clone())).collect();
        session.database.replace_snapshots(cipher.newest(), rows)
    })
    .await
}
