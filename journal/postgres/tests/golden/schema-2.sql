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
        (SELECT max(position) FROM "duractor".deletions WHERE shard = of_shard),
        (SELECT position FROM "duractor".compactions WHERE shard = of_shard)
    ) >> 16;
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
INSERT INTO duractor.cluster VALUES (true, 1998112020445792541, 'shop', 6);
INSERT INTO duractor.entities VALUES (0, '\x9bc75c98e74cf496cdc5a487d030b83f2a2b2779fc0d692da6d32d4237343df4', 'duractor.schemas', '0-3', 0, 0);
INSERT INTO duractor.entities VALUES (0, '\xf34730e66578d75243965c1aa6b0b5fd372f6b4f2deb7dba99688f8f2c0f550c', 'duractor.cluster', 'members-8', 0, 0);
INSERT INTO duractor.entities VALUES (2, '\xd5d0471b10b3b34e7a03707f0fe9b02ea6237f0d4966779711a82f56d5c9b89b', 'counter', 'a', 0, 0);
INSERT INTO duractor.entities VALUES (0, '\x356d15be7cbfa85cc83eb496df07e9fbe7784a3027f3cf6aaf8850af84e53b61', 'duractor.lineage', '0-2', 0, 0);
INSERT INTO duractor.events VALUES (65536, 1, 1798520342701, -6304740792552343806, 0, 'duractor.schemas', '0-3', '\x0e6475726163746f722e73686170650101000000', '\x667b226b696e64223a22636f756e746572222c227375626a656374223a7b226576656e74223a7b226e616d65223a224164646564222c2276657273696f6e223a317d7d2c227368617065223a7b22726f6f74223a7b227475706c65223a5b22693634225d7d7d7d');
INSERT INTO duractor.events VALUES (65537, 2, 1798520342701, 8970945030937429857, 0, 'duractor.schemas', '0-3', '\x0e6475726163746f722e73686170650101000000', '\x4b7b226b696e64223a22636f756e746572222c227375626a656374223a7b227374617465223a7b2276657273696f6e223a317d7d2c227368617065223a7b22726f6f74223a22693634227d7d');
INSERT INTO duractor.events VALUES (65538, 3, 1798520342701, -2415551844533093070, 0, 'duractor.schemas', '0-3', '\x0e6475726163746f722e73686170650101000000', '\x667b226b696e64223a22636f756e746572222c227375626a656374223a7b22636f6d6d616e64223a7b226e616d65223a22416464222c2276657273696f6e223a317d7d2c227368617065223a7b22726f6f74223a7b227475706c65223a5b22693634225d7d7d7d');
INSERT INTO duractor.events VALUES (65539, 4, 1798520342701, -2642803412311219396, 0, 'duractor.schemas', '0-3', '\x0e6475726163746f722e73686170650101000000', '\x587b226b696e64223a22636f756e746572222c227375626a656374223a7b227265706c79223a7b226e616d65223a22416464222c2276657273696f6e223a317d7d2c227368617065223a7b22726f6f74223a22693634227d7d');
INSERT INTO duractor.events VALUES (65540, 5, 1798520342701, -618688849917322663, 0, 'duractor.schemas', '0-3', '\x0e6475726163746f722e73686170650101000000', '\x627b226b696e64223a22636f756e746572222c227375626a656374223a7b22636f6d6d616e64223a7b226e616d65223a22476574222c2276657273696f6e223a317d7d2c227368617065223a7b22726f6f74223a7b22737472756374223a5b5d7d7d7d');
INSERT INTO duractor.events VALUES (65541, 6, 1798520342701, 5116825745343162082, 0, 'duractor.schemas', '0-3', '\x0e6475726163746f722e73686170650101000000', '\x587b226b696e64223a22636f756e746572222c227375626a656374223a7b227265706c79223a7b226e616d65223a22476574222c2276657273696f6e223a317d7d2c227368617065223a7b22726f6f74223a22693634227d7d');
INSERT INTO duractor.events VALUES (65542, 7, 1798520342701, -460729432618383452, 0, 'duractor.schemas', '0-3', '\x0e6475726163746f722e73686170650101000000', '\x667b226b696e64223a22636f6d70616374222c227375626a656374223a7b226576656e74223a7b226e616d65223a224164646564222c2276657273696f6e223a317d7d2c227368617065223a7b22726f6f74223a7b227475706c65223a5b22693634225d7d7d7d');
INSERT INTO duractor.events VALUES (65543, 8, 1798520342701, -789659040416812105, 0, 'duractor.schemas', '0-3', '\x0e6475726163746f722e73686170650101000000', '\x4b7b226b696e64223a22636f6d70616374222c227375626a656374223a7b227374617465223a7b2276657273696f6e223a317d7d2c227368617065223a7b22726f6f74223a22693634227d7d');
INSERT INTO duractor.events VALUES (65544, 9, 1798520342701, -5687767769663431332, 0, 'duractor.schemas', '0-3', '\x0e6475726163746f722e73686170650101000000', '\x667b226b696e64223a22636f6d70616374222c227375626a656374223a7b22636f6d6d616e64223a7b226e616d65223a22416464222c2276657273696f6e223a317d7d2c227368617065223a7b22726f6f74223a7b227475706c65223a5b22693634225d7d7d7d');
INSERT INTO duractor.events VALUES (65545, 10, 1798520342701, -8068282764802682243, 0, 'duractor.schemas', '0-3', '\x0e6475726163746f722e73686170650101000000', '\x587b226b696e64223a22636f6d70616374222c227375626a656374223a7b227265706c79223a7b226e616d65223a22416464222c2276657273696f6e223a317d7d2c227368617065223a7b22726f6f74223a22693634227d7d');
INSERT INTO duractor.events VALUES (131072, 1, 1798520342763, 6702545683663316259, 0, 'duractor.cluster', 'members-8', '\x0e636c75737465722d666f726d65640101000000', '\x076e6f6465313a319d92f080bd89aedd1b01010473686f701a7265676973746572656420696e207468652064617461626173650006');
INSERT INTO duractor.events VALUES (131073, 2, 1798520342763, 6040218277293523030, 0, 'duractor.cluster', 'members-8', '\x106d656d6265722d6465736372696265640101000000', '\x05010100147265706f7274656420627920746865206e6f646500006400');
INSERT INTO duractor.events VALUES (131072, 1, 1798520342862, 4650689836566774223, 2, 'counter', 'a', '\x054164646564010200000120393161656231643165313165356236316431633239366237333931383239316606034164640102', '\x02');
INSERT INTO duractor.events VALUES (947833015176790016, 1, 1798520347134, 5703386613482857736, 0, 'duractor.lineage', '0-2', '\x05626567616e019bc29d69000000', '\xfeb3aa81ac349bc29d690000');
INSERT INTO duractor.events VALUES (947833015176921088, 2, 1798520347328, -4969905484254046423, 2, 'counter', 'a', '\x054164646564019dc29d6900000120623632646535616330623764386564616363383238333436643366303432643006034164640104', '\x02');
INSERT INTO duractor.events VALUES (947833015177052160, 3, 1798520347730, -3227781789790135853, 2, 'counter', 'a', '\x054164646564019fc29d6900000120353433613235316561376534313037376636666166386261323335316433623606034164640106', '\x02');
INSERT INTO duractor.history VALUES (true, 5676777676626394341, 220684571, false, '{}');
INSERT INTO duractor.migrations VALUES (1, '2026-12-29 04:59:02.303814+00');
INSERT INTO duractor.migrations VALUES (2, '2026-12-29 04:59:07.139547+00');
INSERT INTO duractor.shards VALUES (0, 4294967297, NULL, '-infinity', 220684574, 220684575, 14462784045058, 0);
INSERT INTO duractor.shards VALUES (1, 4294967297, NULL, '-infinity', 220684574, 220684575, 14462784045058, 0);
INSERT INTO duractor.shards VALUES (3, 4294967297, NULL, '-infinity', 220684574, 220684575, 14462784045058, 0);
INSERT INTO duractor.shards VALUES (4, 4294967297, NULL, '-infinity', 220684574, 220684575, 14462784045058, 0);
INSERT INTO duractor.shards VALUES (5, 4294967297, NULL, '-infinity', 220684574, 220684575, 14462784045058, 0);
INSERT INTO duractor.shards VALUES (2, 4294967297, NULL, '-infinity', 220684574, 220684575, 14462784045060, 0);
ALTER TABLE ONLY duractor.barriers
    ADD CONSTRAINT barriers_pkey PRIMARY KEY (slot);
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
ALTER TABLE ONLY duractor.history
    ADD CONSTRAINT history_pkey PRIMARY KEY (is_only_row);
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
