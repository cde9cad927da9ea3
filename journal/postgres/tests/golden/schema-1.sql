-- Schema version 1 with data, as written by the commit that added this file and saved with
-- `pg_dump --inserts --no-owner`. Every later release must open it. Never change it.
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
CREATE FUNCTION duractor.group_commit(my_session bigint, s_shard integer[], s_term bigint[], s_before bigint[], s_after bigint[], s_epoch bigint[], s_registered bigint[], e_position bigint[], e_seq bigint[], e_timestamp bigint[], e_checksum bigint[], e_shard integer[], e_kind text[], e_key text[], e_header bytea[], e_payload bytea[], c_shard integer[], c_digest bytea[], c_kind text[], c_key text[], c_deleted_to bigint[], c_deleted_position bigint[], x_shard integer[], x_digest bytea[], x_position bigint[]) RETURNS integer[]
    LANGUAGE plpgsql
    SET lock_timeout TO '5s'
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    AS $$
DECLARE
    accepted integer[] := '{}';
BEGIN
    PERFORM "duractor".be_durable();
    -- The shards are in ascending order, like the locks of `renew`.
    FOR n IN 1..cardinality(s_shard) LOOP
        UPDATE "duractor".shards SET last_index = s_after[n], epoch = s_epoch[n], registered = s_registered[n]
            WHERE shard = s_shard[n] AND session = my_session AND term = s_term[n]
                AND last_index = s_before[n] AND lease_until > clock_timestamp();
        IF FOUND THEN
            accepted := accepted || s_shard[n];
        END IF;
    END LOOP;
    INSERT INTO "duractor".events SELECT * FROM unnest(
        e_position, e_seq, e_timestamp, e_checksum, e_shard, e_kind, e_key, e_header, e_payload
    ) e (position, seq, timestamp_ms, checksum, shard) WHERE shard = ANY (accepted);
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
    SET plan_cache_mode TO 'force_generic_plan'
    SET enable_seqscan TO 'off'
    SET enable_bitmapscan TO 'off'
    SET jit TO 'off'
    AS $$
DECLARE
    event "duractor".events;
BEGIN
    FOR event IN SELECT * FROM "duractor".events e
        WHERE shard = of_shard AND position > after AND position <= through
            AND ((cardinality(kinds) = 0 OR kind = ANY (kinds))
                AND (cardinality(tags) = 0 OR EXISTS (SELECT FROM unnest(tags) t WHERE position(t IN header) > 0))
                OR EXISTS (SELECT FROM unnest(names) n WHERE position(n IN header) > 0))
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
CREATE FUNCTION duractor.size(e duractor.events) RETURNS bigint
    LANGUAGE sql IMMUTABLE
    AS $$
    SELECT 1024::bigint + octet_length(e.header) + octet_length(e.payload)
$$;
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
    expires_at timestamp with time zone NOT NULL
)
WITH (fillfactor='20');
CREATE TABLE duractor.snapshots (
    kind text NOT NULL COLLATE pg_catalog."C",
    key text NOT NULL COLLATE pg_catalog."C",
    seq numeric(20,0) NOT NULL,
    timestamp_ms numeric(20,0) NOT NULL,
    schema_version integer NOT NULL,
    checksum bigint NOT NULL,
    state bytea NOT NULL
);
INSERT INTO duractor.cluster VALUES (true, -9165598113585835670, 'duractor', 1);
INSERT INTO duractor.deletions VALUES (0, 262143, 'order', '''); DROP $s.--', 1, '2026-12-28 01:43:27.176972+00');
INSERT INTO duractor.entities VALUES (0, '\xce32be127bcf030c218ed859b26f5d343aa3cd346a729356fe93d529781be6a4', 'order', '''); DROP $s.--', 1, 262143);
INSERT INTO duractor.events VALUES (131072, 1, 7, 8571385658098999512, 0, 'order', '''); DROP $s.--', '\x066e6f0074656403020102657501026279045a6fc3ab00', '\x00ff');
INSERT INTO duractor.events VALUES (131073, 2, 7, -3241297161483671785, 0, 'order', '''); DROP $s.--', '\x066e6f0074656403020102657501026279045a6fc3ab00', '\x00ff');
INSERT INTO duractor.events VALUES (131074, 3, 7, -8270190146102914954, 0, 'order', '''); DROP $s.--', '\x066e6f0074656403020102657501026279045a6fc3ab0101720108', '\x00ff');
INSERT INTO duractor.migrations VALUES (1, '2026-12-28 01:33:27.017258+00');
INSERT INTO duractor.shards VALUES (0, 4294967297, NULL, '-infinity', 1, 2, 3, 0);
INSERT INTO duractor.snapshots VALUES ('order', '''); DROP $s.--', 2, 9, 2, 1835286942770595006, '\x0405');
ALTER TABLE ONLY duractor.cluster
    ADD CONSTRAINT cluster_pkey PRIMARY KEY (is_only_row);
ALTER TABLE ONLY duractor.compactions
    ADD CONSTRAINT compactions_pkey PRIMARY KEY (shard);
ALTER TABLE ONLY duractor.deletions
    ADD CONSTRAINT deletions_pkey PRIMARY KEY (key, kind, seq);
ALTER TABLE ONLY duractor.entities
    ADD CONSTRAINT entities_pkey PRIMARY KEY (shard, digest);
ALTER TABLE ONLY duractor.events
    ADD CONSTRAINT events_key_kind_seq_key UNIQUE (key, kind, seq);
ALTER TABLE ONLY duractor.events
    ADD CONSTRAINT events_pkey PRIMARY KEY (shard, "position");
ALTER TABLE ONLY duractor.migrations
    ADD CONSTRAINT migrations_pkey PRIMARY KEY (version);
ALTER TABLE ONLY duractor.nodes
    ADD CONSTRAINT nodes_pkey PRIMARY KEY (node);
ALTER TABLE ONLY duractor.shards
    ADD CONSTRAINT shards_pkey PRIMARY KEY (shard);
ALTER TABLE ONLY duractor.snapshots
    ADD CONSTRAINT snapshots_pkey PRIMARY KEY (key, kind, seq);
CREATE INDEX deletions_due_at_idx ON duractor.deletions USING btree (due_at);
CREATE INDEX deletions_shard_position_idx ON duractor.deletions USING btree (shard, "position");
