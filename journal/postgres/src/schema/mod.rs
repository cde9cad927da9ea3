//! Creating and upgrading the tables, and identifying the cluster that owns them.

use duractor::config::backend::BackendSettings;
use duractor_journal::JournalError;

use crate::database::{Database, Failure, Use};

/// The steps from an empty schema to each version. A released step never changes.
const MIGRATIONS: [&str; 1] = [include_str!("1.sql")];
/// The key of the advisory lock under which nodes migrate.
const LOCK: i64 = i64::from_be_bytes(*b"duractor");

/// Brings the schema up to date, and returns the cluster's id and its number of shards.
pub(crate) async fn prepare(
    database: &Database,
    settings: &BackendSettings,
    new_id: u64,
) -> Result<(u64, u16), JournalError> {
    let path = format!("the schema {:?} in journal.url", settings.schema).into();
    let prepared = async {
        check_server(database).await?;
        migrate(database, &settings.schema).await?;
        identify(database, settings, new_id).await
    };
    match prepared.await {
        Ok(cluster) => Ok(cluster),
        Err(Failure::Invalid(reason)) => Err(JournalError::Incompatible { path, reason }),
        Err(other) => Err(JournalError::Io { doing: "opening", path, message: other.to_string() }),
    }
}

async fn check_server(database: &Database) -> Result<(), Failure> {
    for (name, needed) in [("server_encoding", "UTF8"), ("transaction_isolation", "read committed")]
    {
        let row = database.one(Use::Read, "SELECT current_setting($1)", &[&name]).await?;
        let found: &str = row.try_get(0)?;
        if found != needed {
            return Err(Failure::Invalid(format!("{name} is {found:?}, but must be {needed:?}")));
        }
    }
    Ok(())
}

/// Runs the missing steps in one transaction. A current schema needs no privilege to create objects.
async fn migrate(database: &Database, schema: &str) -> Result<(), Failure> {
    let step = |(version, sql)| {
        format!(
            "IF NOT EXISTS (SELECT FROM $s.migrations WHERE version = {version}) THEN
                EXECUTE $migration${sql}$migration$;
                INSERT INTO $s.migrations VALUES ({version}, now());
            END IF;"
        )
    };
    let steps: String = (1..).zip(MIGRATIONS).map(step).collect();
    let all = format!(
        "DO $all$ BEGIN
            PERFORM pg_advisory_xact_lock({LOCK});
            IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = '{schema}') THEN
                CREATE SCHEMA $s;
            END IF;
            IF NOT EXISTS (
                SELECT FROM pg_tables WHERE schemaname = '{schema}' AND tablename = 'migrations'
            ) THEN
                CREATE TABLE $s.migrations (version integer PRIMARY KEY, applied_at timestamptz);
            END IF;
            {steps}
        END $all$"
    );
    database.query(Use::Read, &all, &[]).await?;
    let row = database.one(Use::Read, "SELECT max(version) FROM $s.migrations", &[]).await?;
    match (row.try_get::<_, i32>(0)?, MIGRATIONS.len() as i32) {
        (found, known) if found > known => Err(Failure::Invalid(format!(
            "it has version {found}, but this release supports versions up to {known}"
        ))),
        _ => Ok(()),
    }
}

async fn identify(
    database: &Database,
    settings: &BackendSettings,
    new_id: u64,
) -> Result<(u64, u16), Failure> {
    const CREATE: &str = "WITH created AS (
            INSERT INTO $s.cluster VALUES (true, $1, $2, $3) ON CONFLICT DO NOTHING RETURNING shards
        ) INSERT INTO $s.shards (shard) SELECT generate_series(0, shards - 1) FROM created";
    let wanted = &*settings.cluster;
    let configured = i32::from(settings.shards);
    database.query(Use::Read, CREATE, &[&(new_id as i64), &wanted, &configured]).await?;
    let row = database.one(Use::Read, "SELECT id, name, shards FROM $s.cluster", &[]).await?;
    let (id, name, shards): (i64, &str, i32) = (row.try_get(0)?, row.try_get(1)?, row.try_get(2)?);
    if name != wanted {
        return Err(Failure::Invalid(format!(
            "it belongs to cluster {name:?}, but cluster.name is {wanted:?}; correct the name, or \
             set another journal.schema"
        )));
    }
    if shards != configured {
        tracing::warn!(
            configured,
            shards,
            "cluster.shards is ignored: the cluster was formed with \
                                            a different number of shards"
        );
    }
    Ok((id as u64, shards as u16))
}
