-- Additions to version 1 that its releases ignore, so they have no version of their own.

-- Identifies the server, its timeline and this copy of the tables. It changes when a standby is
-- promoted, the server is recovered to a point in time, or a dump is loaded.
CREATE FUNCTION $s.timeline() RETURNS bigint LANGUAGE plpgsql AS $$
DECLARE
    tables text := '$s.cluster'::regclass::oid;
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'the server is a standby' USING ERRCODE = 'read_only_sql_transaction';
    END IF;
    BEGIN
        RETURN hashtextextended(concat_ws(' ', tables, (pg_control_system()).system_identifier,
            left(pg_walfile_name(pg_current_wal_lsn()), 8)), 0);
    EXCEPTION
        -- Some hosted servers withhold these functions.
        WHEN insufficient_privilege OR feature_not_supported OR object_not_in_prerequisite_state THEN
            RETURN hashtextextended(tables, 0);
    END;
END $$;

-- `timeline` is the last one that is known to continue the lineage, and `indexes` has each shard's
-- `last_index` from when it was accepted.
CREATE TABLE $s.history (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    timeline bigint NOT NULL,
    lineage bigint NOT NULL DEFAULT 0,
    has_loss boolean NOT NULL DEFAULT false,
    indexes bigint[] NOT NULL DEFAULT '{}'
);
INSERT INTO $s.history (timeline) VALUES ($s.timeline());

-- Makes this transaction wait for the disks of the server and its synchronous standbys, and warn if
-- that wait is cancelled.
CREATE OR REPLACE FUNCTION $s.be_durable() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    PERFORM set_config('client_min_messages', 'warning', true), set_config('lock_timeout', '5s', true);
END $$;

ALTER FUNCTION $s.heads SET lock_timeout = '5s';
ALTER FUNCTION $s.replay SET lock_timeout = '5s';
ALTER FUNCTION $s.page SET lock_timeout = '5s';

-- Begins a write, which fails on any other timeline. Returns true.
CREATE FUNCTION $s.write_on(expected bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    IF $s.timeline() <> expected THEN
        RAISE 'the database has failed over or was restored';
    END IF;
    PERFORM $s.be_durable();
    RETURN true;
END $$;

-- The few rows limit the number of sessions that wait for a missing standby.
CREATE TABLE $s.barriers (slot integer PRIMARY KEY) WITH (fillfactor = 20);

-- Makes this transaction wait until the synchronous standbys have everything that it has seen. Only
-- a transaction that writes waits for them.
CREATE FUNCTION $s.replicate() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('synchronous_standby_names') <> '' THEN
        PERFORM $s.be_durable();
        INSERT INTO $s.barriers VALUES (pg_backend_pid() % 8)
            ON CONFLICT (slot) DO UPDATE SET slot = excluded.slot;
    END IF;
END $$;

-- Returns the shards in order and then the live nodes, each with the history.
CREATE FUNCTION $s.poll(my_session bigint, replicates boolean) RETURNS TABLE (
    p_shard integer, p_member bigint, p_flag boolean, p_term bigint, p_index bigint,
    p_registered bigint, p_inherited bigint, p_address text,
    p_timeline bigint, p_is_replicated boolean, p_accepted bigint, p_lineage bigint, p_has_loss boolean,
    p_has_registrations boolean
) LANGUAGE plpgsql SET lock_timeout = '5s' AS $$
DECLARE
    found_on bigint := $s.timeline();
    is_replicated boolean := replicates OR current_setting('synchronous_standby_names') = '';
BEGIN
    IF replicates THEN
        PERFORM $s.replicate();
    END IF;
    RETURN QUERY SELECT shard, member, flag, term, last_index, registered,
        coalesce(indexes[shard + 1], 0), address, found_on, is_replicated, timeline, lineage, has_loss,
        EXISTS (SELECT FROM $s.nodes)
    FROM $s.history, (
        SELECT shard, CASE WHEN lease_until > now() THEN owner END AS member,
            session IS NOT DISTINCT FROM my_session AS flag, term, last_index, registered,
            NULL::text AS address FROM $s.shards
        UNION ALL SELECT NULL, member, is_preferred, 0, 0, 0, address FROM $s.nodes
            WHERE expires_at > now()
    ) both_tables ORDER BY shard, member;
END $$;

CREATE FUNCTION $s.last_index(of_shard integer) RETURNS bigint LANGUAGE plpgsql STABLE
SET lock_timeout = '5s' AS $$
BEGIN
    RETURN (SELECT last_index FROM $s.shards WHERE shard = of_shard);
END $$;

-- Returns the index of the newest commit that has deleted or erased events of a shard.
CREATE FUNCTION $s.last_deletion(of_shard integer) RETURNS bigint LANGUAGE plpgsql STABLE
SET lock_timeout = '5s' AS $$
BEGIN
    RETURN greatest(0,
        (SELECT max(position) FROM $s.deletions WHERE shard = of_shard),
        (SELECT position FROM $s.compactions WHERE shard = of_shard)
    ) >> 16;
END $$;

-- Begins a lineage with its first event, unless the history has changed. The schema then has
-- version 2, because releases of version 1 cannot read across the gap in the positions.
CREATE FUNCTION $s.begin_lineage(
    old_timeline bigint, old_lineage bigint, had_loss boolean, number bigint,
    e_position bigint, e_seq bigint, e_timestamp bigint, e_checksum bigint, e_kind text, e_key text,
    e_header bytea, e_payload bytea, e_digest bytea
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM $s.be_durable();
    UPDATE $s.history SET timeline = $s.timeline(), lineage = number, has_loss = false, indexes = '{}'
        WHERE (timeline, lineage, has_loss) = (old_timeline, old_lineage, had_loss);
    IF FOUND THEN
        DELETE FROM $s.nodes;
        UPDATE $s.shards SET session = NULL, lease_until = '-infinity', term = number, epoch = number,
            last_index = e_position >> 16;
        INSERT INTO $s.events
            VALUES (e_position, e_seq, e_timestamp, e_checksum, 0, e_kind, e_key, e_header, e_payload);
        INSERT INTO $s.entities VALUES (0, e_digest, e_kind, e_key) ON CONFLICT DO NOTHING;
        INSERT INTO $s.migrations VALUES (2, now()) ON CONFLICT DO NOTHING;
    END IF;
END $$;
