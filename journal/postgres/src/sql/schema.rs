//! Creating and upgrading the tables.

use super::pool::{Sql, number};
use crate::database::{Cluster, Failure, RestoreRow, Use};

/// Version 1 of the schema. A released script never changes.
const VERSION_1: &str = include_str!("1.sql");
/// The later scripts, each after the name of a table that it creates.
const ADDITIONS: &[(&str, &str)] = &[
    ("history", include_str!("history.sql")),
    ("data_keys", include_str!("keys.sql")),
    ("splits", include_str!("splits.sql")),
    ("restore", include_str!("restores.sql")),
    ("requests", include_str!("requests.sql")),
];
/// Runs only where `timeline` has fallen back to a value that no restore changes.
const HOSTED: &str = include_str!("hosted.sql");
/// Changes only settings, and only if the node's role owns the functions.
const NO_JIT: &str = include_str!("no_jit.sql");
/// Every start raises the schema to this version, which locks out the releases of versions 1 and 2.
const NEWEST_VERSION: i32 = 3;
/// The key of the advisory lock under which nodes migrate.
const LOCK: i64 = i64::from_be_bytes(*b"duractor");

impl Sql {
    pub(super) async fn check_server(&self) -> Result<(), Failure> {
        let settings = [("server_encoding", "UTF8"), ("transaction_isolation", "read committed")];
        for (name, needed) in settings {
            let row = self.one(Use::Read, "SELECT current_setting($1)", &[&name]).await?;
            let found: &str = row.try_get(0)?;
            if found != needed {
                return Err(Failure::Invalid(format!(
                    "{name} is {found:?}, but must be {needed:?}"
                )));
            }
        }
        Ok(())
    }

    /// Runs the missing scripts in one transaction. A current schema needs no privilege to create
    /// objects.
    pub(super) async fn migrate(&self) -> Result<(), Failure> {
        let schema = self.schema.trim_matches('"');
        let lacks = |table: &str| {
            format!(
                "NOT EXISTS (
                    SELECT FROM pg_tables WHERE schemaname = '{schema}' AND tablename = '{table}')"
            )
        };
        let lacks_migrations = lacks("migrations");
        let addition = |(table, script): &(&str, &str)| {
            format!("IF {} THEN EXECUTE $migration${script}$migration$; END IF;", lacks(table))
        };
        let additions: String = ADDITIONS.iter().map(addition).collect();
        let all = format!(
            "DO $all$ BEGIN
                SET LOCAL lock_timeout = '5s';
                PERFORM pg_advisory_xact_lock({LOCK});
                IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = '{schema}') THEN
                    CREATE SCHEMA $s;
                END IF;
                IF {lacks_migrations} THEN
                    CREATE TABLE $s.migrations (version integer PRIMARY KEY, applied_at timestamptz);
                END IF;
                IF NOT EXISTS (SELECT FROM $s.migrations WHERE version = 1) THEN
                    EXECUTE $migration${VERSION_1}$migration$;
                    INSERT INTO $s.migrations VALUES (1, now());
                END IF;
                {additions}
                IF $s.timeline() = hashtextextended('$s.cluster'::regclass::oid::text, 0) THEN
                    EXECUTE $migration${HOSTED}$migration$;
                END IF;
                {NO_JIT}
            END $all$"
        );
        self.query(Use::Read, &all, &[]).await?;
        let row = self.one(Use::Read, "SELECT max(version) FROM $s.migrations", &[]).await?;
        match row.try_get::<_, i32>(0)? {
            ..=NEWEST_VERSION => Ok(()),
            found => Err(Failure::Invalid(format!(
                "it has version {found}, but this release supports versions up to {NEWEST_VERSION}"
            ))),
        }
    }

    pub(super) async fn identify(&self, new: Option<Cluster>) -> Result<Option<Cluster>, Failure> {
        const CREATE: &str = "WITH created AS (
                INSERT INTO $s.cluster SELECT true, $1, $2, $3 FROM $s.be_durable()
                WHERE NOT EXISTS (SELECT FROM $s.cluster) ON CONFLICT DO NOTHING RETURNING shards
            ) INSERT INTO $s.shards (shard) SELECT generate_series(0, shards - 1) FROM created";
        const READ: &str = "SELECT id, name, shards, source, progress,
            EXISTS (SELECT FROM $s.nodes WHERE expires_at > now())
            FROM $s.cluster LEFT JOIN $s.restore ON true";
        if let Some(Cluster { id, name, shards, .. }) = new {
            self.query(Use::Read, CREATE, &[&(id as i64), &name, &i32::from(shards)]).await?;
        }
        let rows = self.query(Use::Read, READ, &[]).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        let id = row.try_get::<_, i64>(0)? as u64;
        let shards = row.try_get::<_, i32>(2)? as u16;
        let restore = match row.try_get(3)? {
            Some(source) => {
                Some(RestoreRow { source, progress: number(row, 4)?, is_running: row.try_get(5)? })
            }
            None => None,
        };
        Ok(Some(Cluster { id, name: row.try_get(1)?, shards, restore }))
    }
}
