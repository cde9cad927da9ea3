SET statement_timeout = 0;
SET lock_timeout = 0;
SET idle_in_transaction_session_timeout = 0;
SET client_encoding = 'UTF8';
SET standard_conforming_strings = on;
SELECT pg_catalog.set_config('search_path', '', false);
SET check_function_bodies = false;
SET xmloption = content;
SET client_min_messages = warning;
SET row_security = off;
CREATE SCHEMA duractor;
CREATE FUNCTION duractor.be_durable() RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
    PERFORM set_config('client_min_messages', 'warning', true), set_config('lock_timeout', '5s', true);
END $$;
CREATE FUNCTION duractor.begin_lineage(old_timeline bigint, old_lineage bigint, had_loss boolean, number bigint, e_position bigint, e_seq bigint, e_timestamp bigint, e_checksum bigint, e_kind text, e_key text, e_header bytea, e_payload bytea, e_digest bytea) RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM "duractor".be_durable();
    UPDATE "duractor".history SET timeline = "duractor".timeline(), lineage = number, has_loss = false, indexes = '{}'
        WHERE (timeline, lineage, has_loss) = (old_timeline, old_lineage, had_loss);
    IF FOUND THEN
        DELETE FROM "duractor".nodes;
        UPDATE "duractor".shards SET session = NULL, lease_until = '-infinity', term = number, epoch = number,
            last_index = e_position >> 16;
        INSERT INTO "duractor".events
            VALUES (e_position, e_seq, e_timestamp, e_checksum, 0, e_kind, e_key, e_header, e_payload);
        INSERT INTO "duractor".entities VALUES (0, e_digest, e_kind, e_key) ON CONFLICT DO NOTHING;
        INSERT INTO "duractor".migrations VALUES (2, now()) ON CONFLICT DO NOTHING;
    END IF;
END $$;
CREATE FUNCTION duractor.begin_restore(new_id bigint, new_name text, initial integer, of_source text, number bigint, parents integer[], pinned_by integer[], pinned bigint[]) RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM "duractor".be_durable();
    INSERT INTO "duractor".cluster VALUES (true, new_id, new_name, initial) ON CONFLICT DO NOTHING;
    IF FOUND THEN
        PERFORM "duractor".upgrade();
        INSERT INTO "duractor".restore (source) VALUES (of_source);
        INSERT INTO "duractor".shards (shard, term, epoch, last_index)
            SELECT n, number, number, number << 16 FROM generate_series(0, initial + cardinality(parents) - 1) n;
        INSERT INTO "duractor".splits SELECT initial + n - 1, parents[n], 0, 0,
            ARRAY(SELECT hash FROM unnest(pinned_by, pinned) p (split, hash) WHERE split = n - 1)
            FROM generate_subscripts(parents, 1) n;
        UPDATE "duractor".history SET lineage = number;
    END IF;
    -- No node has seen the data, and the progress is as old as the rows, so a failover loses nothing.
    UPDATE "duractor".history SET timeline = "duractor".timeline(), has_loss = false, indexes = '{}' FROM "duractor".restore
        WHERE NOT EXISTS (SELECT FROM "duractor".nodes WHERE expires_at > now());
END $$;
CREATE FUNCTION duractor.change_entities(accepted integer[], c_shard integer[], c_root integer[], c_digest bytea[], c_kind text[], c_key text[], c_deleted_to bigint[], c_deleted_position bigint[], x_shard integer[], x_root integer[], x_digest bytea[], x_position bigint[]) RETURNS integer[]
    LANGUAGE plpgsql
    SET lock_timeout TO '5s'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    AS $$
BEGIN
    IF cardinality(c_shard) > 0 THEN
        WITH changed AS (
            SELECT * FROM unnest(c_shard, c_root, c_digest, c_kind, c_key, c_deleted_to, c_deleted_position)
                c (shard, root, digest, kind, key, deleted_to, deleted_position)
            WHERE shard = ANY (accepted)
        ), stored AS (
            INSERT INTO "duractor".entities SELECT root, digest, kind, key, deleted_to, deleted_position FROM changed
            ON CONFLICT (shard, digest) DO UPDATE
                SET deleted_to = excluded.deleted_to, deleted_position = excluded.deleted_position
        )
        INSERT INTO "duractor".deletions
            SELECT shard, deleted_position, kind, key, deleted_to, now() + interval '10 minutes'
            FROM changed WHERE deleted_to > 0;
    END IF;
    FOR n IN 1..cardinality(x_shard) LOOP
        CONTINUE WHEN x_shard[n] <> ALL (accepted);
        INSERT INTO "duractor".deletions
            SELECT x_shard[n], x_position[n], kind, key, 9223372036854775807, '-infinity' FROM "duractor".entities
            WHERE shard = x_root[n] AND digest = x_digest[n] AND kind IS NOT NULL;
        INSERT INTO "duractor".entities (shard, digest) VALUES (x_root[n], x_digest[n])
            ON CONFLICT (shard, digest) DO UPDATE
                SET kind = NULL, key = NULL, deleted_to = 0, deleted_position = 0;
    END LOOP;
    RETURN accepted;
END $$;
CREATE FUNCTION duractor.change_keys(my_session bigint, master text, newest integer, ids integer[], all_wrapped bytea[]) RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM "duractor".be_durable();
    LOCK TABLE "duractor".data_keys IN EXCLUSIVE MODE;
    PERFORM "duractor".use_key(newest);
    LOCK TABLE "duractor".nodes IN SHARE ROW EXCLUSIVE MODE;
    IF EXISTS (
        SELECT FROM "duractor".nodes WHERE session <> my_session AND expires_at > clock_timestamp()
            AND (capable_session, master_key) IS DISTINCT FROM (session, master)
    ) THEN
        RETURN;
    END IF;
    PERFORM "duractor".upgrade();
    IF newest = 0 AND (EXISTS (SELECT FROM "duractor".events) OR EXISTS (SELECT FROM "duractor".snapshots)) THEN
        INSERT INTO "duractor".plaintext (shard) SELECT max(shard) FROM "duractor".shards;
    END IF;
    DELETE FROM "duractor".data_keys;
    INSERT INTO "duractor".data_keys SELECT n, ids[n], all_wrapped[n] FROM generate_subscripts(ids, 1) n;
END $$;
CREATE FUNCTION duractor.check_registration() RETURNS trigger
    LANGUAGE plpgsql
    AS $$
BEGIN
    PERFORM "duractor".reject_older_release();
    RETURN NEW;
END $$;
CREATE FUNCTION duractor.compact(kinds text[], keys text[]) RETURNS boolean
    LANGUAGE plpgsql
    SET lock_timeout TO '5s'
    AS $$
DECLARE
    due "duractor".deletions;
    budget bigint := 5000;
    removed bigint;
BEGIN
    PERFORM "duractor".be_durable();
    PERFORM FROM "duractor".cluster FOR UPDATE;
    UPDATE "duractor".deletions SET due_at = '-infinity' WHERE (kind, key) IN (SELECT * FROM unnest(kinds, keys));
    FOR due IN SELECT * FROM "duractor".deletions WHERE due_at <= now() ORDER BY due_at LIMIT 500 LOOP
        INSERT INTO "duractor".compactions AS c VALUES (due.shard, due.position)
            ON CONFLICT (shard) DO UPDATE SET position = greatest(c.position, excluded.position);
        DELETE FROM "duractor".events WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM "duractor".events WHERE key = due.key AND kind = due.kind AND seq <= due.seq
            ORDER BY seq LIMIT budget
        ));
        GET DIAGNOSTICS removed = ROW_COUNT;
        budget := budget - removed;
        EXIT WHEN budget = 0;
        DELETE FROM "duractor".deletions WHERE key = due.key AND kind = due.kind AND seq <= due.seq;
    END LOOP;
    RETURN budget = 0 OR (SELECT count(*) > 0 FROM (SELECT FROM "duractor".deletions WHERE due_at <= now() LIMIT 1) d);
END $$;
CREATE FUNCTION duractor.finish_restore(my_session bigint) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
BEGIN
    DELETE FROM "duractor".nodes WHERE session = my_session;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    UPDATE "duractor".shards SET session = NULL, lease_until = '-infinity';
    DELETE FROM "duractor".restore;
    RETURN true;
END $$;
CREATE FUNCTION duractor.group_commit(my_session bigint, s_shard integer[], s_term bigint[], s_before bigint[], s_after bigint[], s_epoch bigint[], s_registered bigint[], e_position bigint[], e_seq bigint[], e_timestamp bigint[], e_checksum bigint[], e_shard integer[], e_kind text[], e_key text[], e_header bytea[], e_payload bytea[], c_shard integer[], c_digest bytea[], c_kind text[], c_key text[], c_deleted_to bigint[], c_deleted_position bigint[], x_shard integer[], x_digest bytea[], x_position bigint[]) RETURNS integer[]
    LANGUAGE plpgsql
    SET lock_timeout TO '5s'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    AS $$
DECLARE
    accepted integer[];
BEGIN
    IF current_setting('synchronous_commit') <> 'on' THEN
        PERFORM "duractor".be_durable();
    END IF;
    -- The index scan locks the rows in ascending order, like `renew`. The shards are sorted, so
    -- `width_bucket` finds a shard's place in the arrays.
    WITH advanced AS (
        UPDATE "duractor".shards SET last_index = s_after[width_bucket(shard, s_shard)],
            epoch = s_epoch[width_bucket(shard, s_shard)],
            registered = s_registered[width_bucket(shard, s_shard)]
        WHERE shard = ANY (s_shard) AND session = my_session AND lease_until > clock_timestamp()
            AND term = s_term[width_bucket(shard, s_shard)]
            AND last_index = s_before[width_bucket(shard, s_shard)]
        RETURNING shard
    )
    SELECT ARRAY(TABLE advanced) INTO accepted;
    -- In a `FROM` clause, `unnest` would first copy each array to a temporary store.
    INSERT INTO "duractor".events SELECT * FROM (
        SELECT unnest(e_position), unnest(e_seq), unnest(e_timestamp), unnest(e_checksum),
            unnest(e_shard) AS shard, unnest(e_kind), unnest(e_key), unnest(e_header), unnest(e_payload)
    ) e WHERE shard = ANY (accepted);
    IF cardinality(c_shard) > 0 THEN
        WITH changed AS (
            INSERT INTO "duractor".entities SELECT * FROM unnest(
                c_shard, c_digest, c_kind, c_key, c_deleted_to, c_deleted_position
            ) c (shard) WHERE shard = ANY (accepted)
            ON CONFLICT (shard, digest) DO UPDATE
                SET deleted_to = excluded.deleted_to, deleted_position = excluded.deleted_position
            RETURNING *
        )
        INSERT INTO "duractor".deletions
            SELECT shard, deleted_position, kind, key, deleted_to, now() + interval '10 minutes'
            FROM changed WHERE deleted_to > 0;
    END IF;
    FOR n IN 1..cardinality(x_shard) LOOP
        CONTINUE WHEN x_shard[n] <> ALL (accepted);
        INSERT INTO "duractor".deletions
            SELECT shard, x_position[n], kind, key, 9223372036854775807, '-infinity' FROM "duractor".entities
            WHERE shard = x_shard[n] AND digest = x_digest[n] AND kind IS NOT NULL;
        INSERT INTO "duractor".entities (shard, digest) VALUES (x_shard[n], x_digest[n])
            ON CONFLICT (shard, digest) DO UPDATE
                SET kind = NULL, key = NULL, deleted_to = 0, deleted_position = 0;
    END LOOP;
    RETURN accepted;
END $$;
CREATE FUNCTION duractor.heads(shards integer[], digests bytea[], kinds text[], keys text[]) RETURNS TABLE(last_seq bigint, deletion bigint)
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET lock_timeout TO '5s'
    AS $$
BEGIN
    FOR n IN 1..cardinality(shards) LOOP
        RETURN QUERY SELECT
            coalesce((
                SELECT seq FROM "duractor".events WHERE key = keys[n] AND kind = kinds[n] ORDER BY seq DESC LIMIT 1
            ), 0),
            coalesce((
                SELECT CASE WHEN kind IS NULL THEN -1 ELSE deleted_to END FROM "duractor".entities
                WHERE shard = shards[n] AND digest = digests[n]
            ), 0);
    END LOOP;
END $$;
CREATE FUNCTION duractor.last_deletion(of_shard integer) RETURNS bigint
    LANGUAGE plpgsql STABLE
    SET lock_timeout TO '5s'
    AS $$
BEGIN
    RETURN greatest(0,
        (SELECT max(position) >> 16 FROM "duractor".deletions WHERE shard = of_shard),
        (SELECT position >> 16 FROM "duractor".compactions WHERE shard = of_shard),
        (SELECT max(index) FROM "duractor".splits WHERE parent = of_shard)
    );
END $$;
CREATE FUNCTION duractor.last_index(of_shard integer) RETURNS bigint
    LANGUAGE plpgsql STABLE
    SET lock_timeout TO '5s'
    AS $$
BEGIN
    RETURN (SELECT last_index FROM "duractor".shards WHERE shard = of_shard);
END $$;
SET default_tablespace = '';
SET default_table_access_method = heap;
CREATE TABLE duractor.events (
    "position" bigint NOT NULL,
    seq bigint NOT NULL,
    timestamp_ms bigint NOT NULL,
    checksum bigint NOT NULL,
    shard integer NOT NULL,
    kind text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C",
    header bytea NOT NULL,
    payload bytea NOT NULL
);
CREATE FUNCTION duractor.page(of_shard integer, after bigint, through bigint, kinds text[], tags bytea[], names bytea[], hiding bigint, budget bigint) RETURNS SETOF duractor.events
    LANGUAGE plpgsql STABLE
    AS $$
BEGIN
    PERFORM "duractor".reject_older_release();
    RETURN QUERY SELECT * FROM "duractor".scan(of_shard, after, through, kinds, tags, names, hiding, budget);
END $$;
CREATE FUNCTION duractor.poll(my_session bigint, replicates boolean) RETURNS TABLE(p_shard integer, p_member bigint, p_flag boolean, p_term bigint, p_index bigint, p_registered bigint, p_inherited bigint, p_address text, p_timeline bigint, p_is_replicated boolean, p_accepted bigint, p_lineage bigint, p_has_loss boolean, p_has_registrations boolean)
    LANGUAGE plpgsql
    SET lock_timeout TO '5s'
    AS $$
DECLARE
    found_on bigint := "duractor".timeline();
    is_replicated boolean := replicates OR current_setting('synchronous_standby_names') = '';
BEGIN
    IF replicates THEN
        PERFORM "duractor".replicate();
    END IF;
    RETURN QUERY SELECT shard, member, flag, term, last_index, registered,
        coalesce(indexes[shard + 1], 0), address, found_on, is_replicated, timeline, lineage, has_loss,
        EXISTS (SELECT FROM "duractor".nodes)
    FROM "duractor".history, (
        SELECT shard, CASE WHEN lease_until > now() THEN owner END AS member,
            session IS NOT DISTINCT FROM my_session AS flag, term, last_index, registered,
            NULL::text AS address FROM "duractor".shards
        UNION ALL SELECT NULL, member, is_preferred, 0, 0, 0, address FROM "duractor".nodes
            WHERE expires_at > now()
    ) both_tables ORDER BY shard, member;
END $$;
CREATE FUNCTION duractor.reject_older_release() RETURNS void
    LANGUAGE plpgsql STABLE
    AS $$
BEGIN
    IF EXISTS (SELECT FROM "duractor".migrations WHERE version >= 3) THEN
        RAISE 'the schema has version 3, which this release cannot read; upgrade the node';
    END IF;
END $$;
CREATE TABLE duractor.shards (
    shard integer NOT NULL,
    owner bigint,
    session bigint,
    lease_until timestamp with time zone DEFAULT '-infinity'::timestamp with time zone NOT NULL,
    term bigint DEFAULT 0 NOT NULL,
    epoch bigint DEFAULT 0 NOT NULL,
    last_index bigint DEFAULT 0 NOT NULL,
    registered bigint DEFAULT 0 NOT NULL
)
WITH (fillfactor='20');
CREATE FUNCTION duractor.renew(my_session bigint, preferred boolean, lease_ms bigint, held_shards integer[], held_terms bigint[]) RETURNS SETOF duractor.shards
    LANGUAGE plpgsql
    SET lock_timeout TO '5s'
    AS $$
DECLARE
    expiry timestamptz := clock_timestamp() + lease_ms * interval '1 ms';
    me bigint;
    takers bigint[];
    mine integer[];
BEGIN
    PERFORM "duractor".be_durable();
    UPDATE "duractor".nodes SET expires_at = expiry, is_preferred = preferred
        WHERE session = my_session RETURNING member INTO me;
    IF NOT FOUND THEN
        RAISE 'another process has taken over this node''s number' USING ERRCODE = 'DU001';
    END IF;
    SELECT coalesce(
        array_agg(session ORDER BY node) FILTER (WHERE is_preferred), array_agg(session ORDER BY node)
    ) INTO takers FROM "duractor".nodes WHERE expires_at > clock_timestamp();
    mine := ARRAY(SELECT shard FROM "duractor".shards WHERE session = my_session ORDER BY shard FOR UPDATE);
    mine := mine || ARRAY(
        SELECT shard FROM "duractor".shards
        WHERE lease_until <= clock_timestamp() AND takers[shard % cardinality(takers) + 1] = my_session
        FOR UPDATE SKIP LOCKED
    );
    UPDATE "duractor".shards SET owner = me, session = my_session, term = epoch + 1, epoch = epoch + 1
        WHERE shard = ANY (mine) AND (shard, term) NOT IN (SELECT * FROM unnest(held_shards, held_terms));
    RETURN QUERY UPDATE "duractor".shards SET lease_until = expiry WHERE shard = ANY (mine) RETURNING *;
END $$;
CREATE FUNCTION duractor.replay(of_kind text, of_key text, after bigint, through bigint, budget bigint) RETURNS SETOF duractor.events
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET lock_timeout TO '5s'
    AS $$
DECLARE
    event "duractor".events;
BEGIN
    FOR event IN SELECT * FROM "duractor".events
        WHERE key = of_key AND kind = of_kind AND seq > after AND seq <= through ORDER BY seq
    LOOP
        RETURN NEXT event;
        budget := budget - "duractor".size(event);
        EXIT WHEN budget <= 0;
    END LOOP;
END $$;
CREATE FUNCTION duractor.replicate() RETURNS void
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF current_setting('synchronous_standby_names') <> '' THEN
        PERFORM "duractor".be_durable();
        INSERT INTO "duractor".barriers VALUES (pg_backend_pid() % 8)
            ON CONFLICT (slot) DO UPDATE SET slot = excluded.slot;
    END IF;
END $$;
CREATE FUNCTION duractor.save_snapshots(kinds text[], keys text[], seqs numeric[], timestamps numeric[], versions integer[], checksums bigint[], states bytea[], shards integer[], digests bytea[], keep bigint[]) RETURNS text[]
    LANGUAGE plpgsql
    SET lock_timeout TO '5s'
    SET enable_seqscan TO 'off'
    AS $$
BEGIN
    PERFORM "duractor".be_durable();
    FOR n IN 1..cardinality(kinds) LOOP
        CONTINUE WHEN EXISTS (
            SELECT FROM "duractor".entities WHERE shard = shards[n] AND digest = digests[n] AND kind IS NULL
        );
        INSERT INTO "duractor".snapshots
            VALUES (kinds[n], keys[n], seqs[n], timestamps[n], versions[n], checksums[n], states[n])
            ON CONFLICT (key, kind, seq) DO UPDATE SET timestamp_ms = excluded.timestamp_ms,
                schema_version = excluded.schema_version, checksum = excluded.checksum,
                state = excluded.state;
        CONTINUE WHEN keep[n] IS NULL;
        DELETE FROM "duractor".snapshots WHERE key = keys[n] AND kind = kinds[n] AND seq <= (
            SELECT seq FROM "duractor".snapshots WHERE key = keys[n] AND kind = kinds[n]
            ORDER BY seq DESC OFFSET keep[n] LIMIT 1
        );
    END LOOP;
    RETURN ARRAY(
        SELECT (SELECT coalesce(min(seq), 0)::text FROM "duractor".snapshots WHERE key = keys[n] AND kind = kinds[n])
        FROM generate_series(1, cardinality(kinds)) n
    );
END $$;
CREATE FUNCTION duractor.scan(of_shard integer, after bigint, through bigint, kinds text[], tags bytea[], names bytea[], hiding bigint, budget bigint) RETURNS SETOF duractor.events
    LANGUAGE plpgsql STABLE
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    SET lock_timeout TO '5s'
    AS $$
DECLARE
    event "duractor".events;
BEGIN
    FOR event IN SELECT * FROM "duractor".events e
        WHERE shard = of_shard AND position > after AND position <= through
            AND ((cardinality(kinds) = 0 OR kind = ANY (kinds))
                AND (cardinality(tags) = 0
                    OR EXISTS (SELECT FROM unnest(tags) t WHERE header = '' OR position(t IN header) > 0))
                OR EXISTS (SELECT FROM unnest(names) n WHERE header = '' OR position(n IN header) > 0))
            AND (
                SELECT true FROM "duractor".deletions
                WHERE key = e.key AND kind = e.kind AND seq >= greatest(e.seq, hiding) LIMIT 1
            ) IS NULL
        ORDER BY position
    LOOP
        RETURN NEXT event;
        budget := budget - "duractor".size(event);
        EXIT WHEN budget <= 0;
    END LOOP;
END $$;
CREATE FUNCTION duractor.shard_count() RETURNS integer
    LANGUAGE plpgsql
    AS $$
BEGIN
    RETURN (SELECT max(shard) + 1 FROM "duractor".shards);
END $$;
CREATE FUNCTION duractor.size(e duractor.events) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT 1024::bigint + octet_length(e.header) + octet_length(e.payload)
$$;
CREATE FUNCTION duractor.timeline() RETURNS bigint
    LANGUAGE plpgsql
    AS $$
DECLARE
    tables text := '"duractor".cluster'::regclass::oid;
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
CREATE FUNCTION duractor.upgrade() RETURNS void
    LANGUAGE plpgsql
    AS $$
DECLARE
    older bigint;
BEGIN
    PERFORM "duractor".be_durable();
    IF NOT EXISTS (SELECT FROM "duractor".migrations WHERE version = 3) THEN
        LOCK TABLE "duractor".nodes IN SHARE ROW EXCLUSIVE MODE;
        SELECT node INTO older FROM "duractor".nodes
            WHERE capable_session IS DISTINCT FROM session AND expires_at > clock_timestamp();
        IF FOUND THEN
            RAISE 'node % runs an older release; upgrade it first', older;
        END IF;
        DELETE FROM "duractor".nodes WHERE capable_session IS DISTINCT FROM session;
        INSERT INTO "duractor".migrations VALUES (3, now()) ON CONFLICT DO NOTHING;
    END IF;
END $$;
CREATE FUNCTION duractor.use_key(key_id integer) RETURNS boolean
    LANGUAGE plpgsql
    SET lock_timeout TO '5s'
    AS $$
BEGIN
    LOCK TABLE "duractor".data_keys IN ROW SHARE MODE;
    IF key_id <> coalesce((SELECT id FROM "duractor".data_keys ORDER BY number DESC LIMIT 1), 0) THEN
        RAISE 'the encryption key has changed' USING ERRCODE = 'DU002';
    END IF;
    RETURN true;
END $$;
CREATE FUNCTION duractor.write_on(expected bigint) RETURNS boolean
    LANGUAGE plpgsql
    AS $$
BEGIN
    IF "duractor".timeline() <> expected THEN
        RAISE 'the database has failed over or was restored';
    END IF;
    PERFORM "duractor".be_durable();
    RETURN true;
END $$;
CREATE TABLE duractor.barriers (
    slot integer NOT NULL
)
WITH (fillfactor='20');
CREATE TABLE duractor.cluster (
    is_only_row boolean DEFAULT true NOT NULL,
    id bigint NOT NULL,
    name text NOT NULL,
    shards integer NOT NULL,
    CONSTRAINT cluster_is_only_row_check CHECK (is_only_row)
);
CREATE TABLE duractor.compactions (
    shard integer NOT NULL,
    "position" bigint NOT NULL
);
CREATE TABLE duractor.data_keys (
    number integer NOT NULL,
    id integer NOT NULL,
    wrapped bytea NOT NULL
);
CREATE TABLE duractor.deletions (
    shard integer NOT NULL,
    "position" bigint NOT NULL,
    kind text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C",
    seq bigint NOT NULL,
    due_at timestamp with time zone NOT NULL
);
CREATE TABLE duractor.entities (
    shard integer NOT NULL,
    digest bytea NOT NULL,
    kind text COLLATE pg_catalog."C",
    key text COLLATE pg_catalog."C",
    deleted_to bigint DEFAULT 0 NOT NULL,
    deleted_position bigint DEFAULT 0 NOT NULL
);
CREATE TABLE duractor.history (
    is_only_row boolean DEFAULT true NOT NULL,
    timeline bigint NOT NULL,
    lineage bigint DEFAULT 0 NOT NULL,
    has_loss boolean DEFAULT false NOT NULL,
    indexes bigint[] DEFAULT '{}'::bigint[] NOT NULL,
    CONSTRAINT history_is_only_row_check CHECK (is_only_row)
);
CREATE TABLE duractor.migrations (
    version integer NOT NULL,
    applied_at timestamp with time zone
);
CREATE TABLE duractor.nodes (
    node bigint NOT NULL,
    member bigint NOT NULL,
    session bigint NOT NULL,
    address text NOT NULL,
    is_preferred boolean NOT NULL,
    expires_at timestamp with time zone NOT NULL,
    capable_session bigint,
    master_key text
)
WITH (fillfactor='20');
CREATE TABLE duractor.plaintext (
    is_only_row boolean DEFAULT true NOT NULL,
    shard integer NOT NULL,
    after bigint DEFAULT 0 NOT NULL,
    CONSTRAINT plaintext_is_only_row_check CHECK (is_only_row)
);
CREATE TABLE duractor.restore (
    is_only_row boolean DEFAULT true NOT NULL,
    source text NOT NULL,
    progress bigint DEFAULT 0 NOT NULL,
    CONSTRAINT restore_is_only_row_check CHECK (is_only_row)
);
CREATE TABLE duractor.snapshots (
    kind text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C",
    seq numeric(20,0) NOT NULL,
    timestamp_ms numeric(20,0) NOT NULL,
    schema_version integer NOT NULL,
    checksum bigint NOT NULL,
    state bytea NOT NULL
);
CREATE TABLE duractor.splits (
    shard integer NOT NULL,
    parent integer NOT NULL,
    term bigint NOT NULL,
    index bigint NOT NULL,
    pinned bigint[] NOT NULL
);
INSERT INTO duractor.cluster VALUES (true, 5216553263241414409, 'shop', 1);
INSERT INTO duractor.data_keys VALUES (1, -1548739721, '\xe85205ca701a8ce1d3c0be4204ce92d858b4a67f12beb4a0d7af92ec6be31ee438f91005da7ca6a856ad5051f02a7add6e33375bffda3a898e45e8975aca840dfe0683699732521b');
INSERT INTO duractor.entities VALUES (0, '\xe554ddf5a935f7d7923f3a31482d36cb532ee4ad09a3e5c7a7da8e71d5b1773c', 'order', '0', 0, 0);
INSERT INTO duractor.entities VALUES (0, '\x2a3140f36c3aa2abf2d593139ad70a565dc632c68c3ef89432d3b028948f37e0', 'order', '1', 0, 0);
INSERT INTO duractor.entities VALUES (0, '\x2f5077e4bf7570c10eaacea150535cda3080bf1ec6eb19316a44535d7447c711', 'order', '2', 0, 0);
INSERT INTO duractor.entities VALUES (0, '\xedfb05888152c179e646ecc915ba2481c48720acc9997b59a13c2085aaa16d0c', 'order', '3', 0, 0);
INSERT INTO duractor.events VALUES (131072, 1, 7, 4876541266292254174, 0, 'order', '0', '\x', '\x771bb0a311a6c340da393ef9a5ddae622c197a0dbcdc60a06dbd0e5c3854c564d6516772c3757bb76adf13e0e53d5d5885b2');
INSERT INTO duractor.events VALUES (262144, 1, 7, 264660103427049488, 0, 'order', '1', '\x', '\x771bb0a3b052443254046bab24619802a90d95d0d83b61a06dbd0e5c3854c564d6519703b1d048a949baf646b48d8b7f664d');
INSERT INTO duractor.events VALUES (393216, 1, 7, 4654569028185955345, 0, 'order', '2', '\x', '\x771bb0a390ece2b9df10650cc3c813e0a90106e9a2ac62a06dbd0e5c3854c564d651fd75c26c40c1e2fcc1ad1a7c35a7d04d');
INSERT INTO duractor.events VALUES (524288, 1, 7, 1756838146188338095, 0, 'order', '3', '\x', '\x771bb0a35212218fe09b64f4dc9e69c7fd4e3c629b1f63a06dbd0e5c3854c564d6518ece40c1a2a2253ef325ac3cd440e014');
INSERT INTO duractor.events VALUES (786432, 2, 7, 8906242827232308390, 1, 'order', '0', '\x', '\x771bb0a35d230def2e15ff2c59b8b9678f89e37241ff68a06dbd0e5c3854c564d6518688a3107887912f468542c275d16bc8');
INSERT INTO duractor.events VALUES (786432, 2, 7, -903871073880415605, 0, 'order', '1', '\x', '\x771bb0a35b0396a47c04a448f8f29dd29a07d3cf7a8d69a06dbd0e5c3854c564d651fba0381fd515edd859ecbc483ac21c27');
INSERT INTO duractor.events VALUES (917504, 2, 7, -4607148824153632632, 0, 'order', '2', '\x', '\x771bb0a3c9b2c2d5039810381458cf9de556750e738f6aa06dbd0e5c3854c564d6519d713b1d4c4ba37b76a5b9d6d0de6a82');
INSERT INTO duractor.events VALUES (917504, 2, 7, 391927346073978633, 1, 'order', '3', '\x', '\x771bb0a39c80c04b8afcdd146a7f4a5904d6345ec80d6ba06dbd0e5c3854c564d651cee5f21fa7c33c549142f46f97874a9e');
INSERT INTO duractor.history VALUES (true, -7267818952553059069, 0, false, '{}');
INSERT INTO duractor.migrations VALUES (1, '2026-12-29 23:45:36.900951+00');
INSERT INTO duractor.migrations VALUES (3, '2026-12-29 23:45:37.113579+00');
INSERT INTO duractor.shards VALUES (0, 4294967297, NULL, '-infinity', 8, 10, 14, 0);
INSERT INTO duractor.shards VALUES (1, 4294967297, NULL, '-infinity', 8, 10, 14, 0);
INSERT INTO duractor.snapshots VALUES ('order', '0', 1, 9, 65538, -4716580259834234980, '\x771bb0a3e264a06dbd0e5c3854c564d651e281bf8811ef01c8c9a862add5924019');
INSERT INTO duractor.snapshots VALUES ('order', '1', 1, 9, 65538, -8630198925466205854, '\x771bb0a38365a06dbd0e5c3854c564d6513bd59259da7412fd25ada88de50e2a7a');
INSERT INTO duractor.snapshots VALUES ('order', '2', 1, 9, 65538, 8533300204831354352, '\x771bb0a30366a06dbd0e5c3854c564d651bbc6c42747833b633edf55d4676dab6d');
INSERT INTO duractor.snapshots VALUES ('order', '3', 1, 9, 65538, -944906639517992035, '\x771bb0a35667a06dbd0e5c3854c564d65179d4d891d8e0b057a989cae6502c7882');
INSERT INTO duractor.splits VALUES (1, 0, 7, 10, '{-1715836321250983285}');
ALTER TABLE ONLY duractor.barriers
    ADD CONSTRAINT barriers_pkey PRIMARY KEY (slot);
ALTER TABLE ONLY duractor.cluster
    ADD CONSTRAINT cluster_pkey PRIMARY KEY (is_only_row);
ALTER TABLE ONLY duractor.compactions
    ADD CONSTRAINT compactions_pkey PRIMARY KEY (shard);
ALTER TABLE ONLY duractor.data_keys
    ADD CONSTRAINT data_keys_id_key UNIQUE (id);
ALTER TABLE ONLY duractor.data_keys
    ADD CONSTRAINT data_keys_pkey PRIMARY KEY (number);
ALTER TABLE ONLY duractor.deletions
    ADD CONSTRAINT deletions_pkey PRIMARY KEY (key, kind, seq);
ALTER TABLE ONLY duractor.entities
    ADD CONSTRAINT entities_pkey PRIMARY KEY (shard, digest);
ALTER TABLE ONLY duractor.events
    ADD CONSTRAINT events_key_kind_seq_key UNIQUE (key, kind, seq);
ALTER TABLE ONLY duractor.events
    ADD CONSTRAINT events_pkey PRIMARY KEY (shard, "position");
ALTER TABLE ONLY duractor.history
    ADD CONSTRAINT history_pkey PRIMARY KEY (is_only_row);
ALTER TABLE ONLY duractor.migrations
    ADD CONSTRAINT migrations_pkey PRIMARY KEY (version);
ALTER TABLE ONLY duractor.nodes
    ADD CONSTRAINT nodes_pkey PRIMARY KEY (node);
ALTER TABLE ONLY duractor.plaintext
    ADD CONSTRAINT plaintext_pkey PRIMARY KEY (is_only_row);
ALTER TABLE ONLY duractor.restore
    ADD CONSTRAINT restore_pkey PRIMARY KEY (is_only_row);
ALTER TABLE ONLY duractor.shards
    ADD CONSTRAINT shards_pkey PRIMARY KEY (shard);
ALTER TABLE ONLY duractor.snapshots
    ADD CONSTRAINT snapshots_pkey PRIMARY KEY (key, kind, seq);
ALTER TABLE ONLY duractor.splits
    ADD CONSTRAINT splits_pkey PRIMARY KEY (shard);
CREATE INDEX deletions_due_at_idx ON duractor.deletions USING btree (due_at);
CREATE INDEX deletions_shard_position_idx ON duractor.deletions USING btree (shard, "position");
CREATE INDEX splits_parent_index_idx ON duractor.splits USING btree (parent, index);
CREATE TRIGGER check_registration BEFORE INSERT OR UPDATE OF session ON duractor.nodes FOR EACH ROW WHEN ((new.capable_session IS DISTINCT FROM new.session)) EXECUTE FUNCTION duractor.check_registration();
