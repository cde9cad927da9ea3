-- Version 1 of the schema. `$s` stands for the schema's quoted name.
--
-- Nodes change these tables in single statements, never in transactions that they leave open. A
-- paused node therefore holds no lock, and any pooled connection can run any statement.
--
-- A commit that waits for a missing standby keeps its locks. Without `lock_timeout`, the retries
-- would queue behind it until the server has no connections left.

CREATE TABLE $s.cluster (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    id bigint NOT NULL,
    name text NOT NULL,
    shards integer NOT NULL
);

-- `session` is a random number that identifies one run of a node's process.
CREATE TABLE $s.nodes (
    node bigint PRIMARY KEY,
    member bigint NOT NULL,
    session bigint NOT NULL,
    address text NOT NULL,
    is_preferred boolean NOT NULL,
    expires_at timestamptz NOT NULL
) WITH (fillfactor = 20);

-- `epoch` rises with each new lease and each claim. `term` is the epoch at which the lease began.
-- `last_index` counts the commits, and `registered` the events of the shard's erasure register.
CREATE TABLE $s.shards (
    shard integer PRIMARY KEY,
    owner bigint,
    session bigint,
    lease_until timestamptz NOT NULL DEFAULT '-infinity',
    term bigint NOT NULL DEFAULT 0,
    epoch bigint NOT NULL DEFAULT 0,
    last_index bigint NOT NULL DEFAULT 0,
    registered bigint NOT NULL DEFAULT 0
) WITH (fillfactor = 20);

-- `position` is the commit's index times 65,536, plus the event's offset in that commit.
CREATE TABLE $s.events (
    position bigint NOT NULL,
    seq bigint NOT NULL,
    timestamp_ms bigint NOT NULL,
    checksum bigint NOT NULL,
    shard integer NOT NULL,
    kind text COLLATE "C" NOT NULL,
    key text COLLATE "C" NOT NULL,
    header bytea NOT NULL,
    payload bytea NOT NULL,
    PRIMARY KEY (shard, position),
    UNIQUE (key, kind, seq)
);

-- An erased entity keeps only its digest.
CREATE TABLE $s.entities (
    shard integer,
    digest bytea,
    kind text COLLATE "C",
    key text COLLATE "C",
    deleted_to bigint NOT NULL DEFAULT 0,
    deleted_position bigint NOT NULL DEFAULT 0,
    PRIMARY KEY (shard, digest)
);

-- Deletions whose events are hidden but still stored, so that replays and backups in progress can
-- finish. An erasure has the highest possible `seq`.
CREATE TABLE $s.deletions (
    shard integer NOT NULL,
    position bigint NOT NULL,
    kind text COLLATE "C",
    key text COLLATE "C",
    seq bigint,
    due_at timestamptz NOT NULL,
    PRIMARY KEY (key, kind, seq)
);
CREATE INDEX ON $s.deletions (shard, position);
CREATE INDEX ON $s.deletions (due_at);

-- The newest deletion in each shard that has had events removed.
CREATE TABLE $s.compactions (shard integer PRIMARY KEY, position bigint NOT NULL);

CREATE TABLE $s.snapshots (
    kind text COLLATE "C",
    key text COLLATE "C",
    seq numeric(20),
    timestamp_ms numeric(20) NOT NULL,
    schema_version integer NOT NULL,
    checksum bigint NOT NULL,
    state bytea NOT NULL,
    PRIMARY KEY (key, kind, seq)
);

-- Makes this transaction wait for the disks of the server and its synchronous standbys.
CREATE FUNCTION $s.be_durable() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    IF current_setting('synchronous_commit') NOT IN ('on', 'remote_apply') THEN
        PERFORM set_config('synchronous_commit', 'on', true);
    END IF;
END $$;

-- Renews a node's registration, and returns the shards that it then owns. A lease that the node
-- does not list as held gets a new term, which fences the commits that are still on their way.
CREATE FUNCTION $s.renew(
    my_session bigint, preferred boolean, lease_ms bigint, held_shards integer[], held_terms bigint[]
) RETURNS SETOF $s.shards LANGUAGE plpgsql SET lock_timeout = '5s' AS $$
DECLARE
    expiry timestamptz := clock_timestamp() + lease_ms * interval '1 ms';
    me bigint;
    takers bigint[];
    mine integer[];
BEGIN
    PERFORM $s.be_durable();
    UPDATE $s.nodes SET expires_at = expiry, is_preferred = preferred
        WHERE session = my_session RETURNING member INTO me;
    IF NOT FOUND THEN
        RAISE 'another process has taken over this node''s number' USING ERRCODE = 'DU001';
    END IF;
    SELECT coalesce(
        array_agg(session ORDER BY node) FILTER (WHERE is_preferred), array_agg(session ORDER BY node)
    ) INTO takers FROM $s.nodes WHERE expires_at > clock_timestamp();
    mine := ARRAY(SELECT shard FROM $s.shards WHERE session = my_session ORDER BY shard FOR UPDATE);
    mine := mine || ARRAY(
        SELECT shard FROM $s.shards
        WHERE lease_until <= clock_timestamp() AND takers[shard % cardinality(takers) + 1] = my_session
        FOR UPDATE SKIP LOCKED
    );
    UPDATE $s.shards SET owner = me, session = my_session, term = epoch + 1, epoch = epoch + 1
        WHERE shard = ANY (mine) AND (shard, term) NOT IN (SELECT * FROM unnest(held_shards, held_terms));
    RETURN QUERY UPDATE $s.shards SET lease_until = expiry WHERE shard = ANY (mine) RETURNING *;
END $$;

-- Commits the writes of several shards. Returns the shards whose lease and position were as the
-- node expected, and ignores the rows of the others. Arrays with the same prefix are the columns of
-- one list: shards, events, changed entities and erasures.
CREATE FUNCTION $s.group_commit(
    my_session bigint,
    s_shard integer[], s_term bigint[], s_before bigint[], s_after bigint[], s_epoch bigint[],
    s_registered bigint[],
    e_position bigint[], e_seq bigint[], e_timestamp bigint[], e_checksum bigint[], e_shard integer[],
    e_kind text[], e_key text[], e_header bytea[], e_payload bytea[],
    c_shard integer[], c_digest bytea[], c_kind text[], c_key text[], c_deleted_to bigint[],
    c_deleted_position bigint[],
    x_shard integer[], x_digest bytea[], x_position bigint[]
) RETURNS integer[] LANGUAGE plpgsql SET lock_timeout = '5s'
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
    accepted integer[];
BEGIN
    IF current_setting('synchronous_commit') <> 'on' THEN
        PERFORM $s.be_durable();
    END IF;
    -- The index scan locks the rows in ascending order, like `renew`. The shards are sorted, so
    -- `width_bucket` finds a shard's place in the arrays.
    WITH advanced AS (
        UPDATE $s.shards SET last_index = s_after[width_bucket(shard, s_shard)],
            epoch = s_epoch[width_bucket(shard, s_shard)],
            registered = s_registered[width_bucket(shard, s_shard)]
        WHERE shard = ANY (s_shard) AND session = my_session AND lease_until > clock_timestamp()
            AND term = s_term[width_bucket(shard, s_shard)]
            AND last_index = s_before[width_bucket(shard, s_shard)]
        RETURNING shard
    )
    SELECT ARRAY(TABLE advanced) INTO accepted;
    -- In a `FROM` clause, `unnest` would first copy each array to a temporary store.
    INSERT INTO $s.events SELECT * FROM (
        SELECT unnest(e_position), unnest(e_seq), unnest(e_timestamp), unnest(e_checksum),
            unnest(e_shard) AS shard, unnest(e_kind), unnest(e_key), unnest(e_header), unnest(e_payload)
    ) e WHERE shard = ANY (accepted);
    IF cardinality(c_shard) > 0 THEN
        WITH changed AS (
            INSERT INTO $s.entities SELECT * FROM unnest(
                c_shard, c_digest, c_kind, c_key, c_deleted_to, c_deleted_position
            ) c (shard) WHERE shard = ANY (accepted)
            ON CONFLICT (shard, digest) DO UPDATE
                SET deleted_to = excluded.deleted_to, deleted_position = excluded.deleted_position
            RETURNING *
        )
        INSERT INTO $s.deletions
            SELECT shard, deleted_position, kind, key, deleted_to, now() + interval '10 minutes'
            FROM changed WHERE deleted_to > 0;
    END IF;
    FOR n IN 1..cardinality(x_shard) LOOP
        CONTINUE WHEN x_shard[n] <> ALL (accepted);
        INSERT INTO $s.deletions
            SELECT shard, x_position[n], kind, key, 9223372036854775807, '-infinity' FROM $s.entities
            WHERE shard = x_shard[n] AND digest = x_digest[n] AND kind IS NOT NULL;
        INSERT INTO $s.entities (shard, digest) VALUES (x_shard[n], x_digest[n])
            ON CONFLICT (shard, digest) DO UPDATE
                SET kind = NULL, key = NULL, deleted_to = 0, deleted_position = 0;
    END LOOP;
    RETURN accepted;
END $$;

-- Removes some of the events whose deletion is due, and returns whether more may remain. The
-- deletions of the given entities become due immediately.
CREATE FUNCTION $s.compact(kinds text[], keys text[]) RETURNS boolean
LANGUAGE plpgsql SET lock_timeout = '5s' AS $$
DECLARE
    due $s.deletions;
    budget bigint := 5000;
    removed bigint;
BEGIN
    PERFORM $s.be_durable();
    PERFORM FROM $s.cluster FOR UPDATE;
    UPDATE $s.deletions SET due_at = '-infinity' WHERE (kind, key) IN (SELECT * FROM unnest(kinds, keys));
    FOR due IN SELECT * FROM $s.deletions WHERE due_at <= now() ORDER BY due_at LIMIT 500 LOOP
        INSERT INTO $s.compactions AS c VALUES (due.shard, due.position)
            ON CONFLICT (shard) DO UPDATE SET position = greatest(c.position, excluded.position);
        DELETE FROM $s.events WHERE ctid = ANY (ARRAY(
            SELECT ctid FROM $s.events WHERE key = due.key AND kind = due.kind AND seq <= due.seq
            ORDER BY seq LIMIT budget
        ));
        GET DIAGNOSTICS removed = ROW_COUNT;
        budget := budget - removed;
        EXIT WHEN budget = 0;
        DELETE FROM $s.deletions WHERE key = due.key AND kind = due.kind AND seq <= due.seq;
    END LOOP;
    RETURN budget = 0 OR (SELECT count(*) > 0 FROM (SELECT FROM $s.deletions WHERE due_at <= now() LIMIT 1) d);
END $$;

-- Saves snapshots in order, and returns the oldest remaining one of each entity. A former owner may
-- save late, so the snapshots of erased entities are dropped.
CREATE FUNCTION $s.save_snapshots(
    kinds text[], keys text[], seqs numeric[], timestamps numeric[], versions integer[],
    checksums bigint[], states bytea[], shards integer[], digests bytea[], keep bigint[]
) RETURNS text[] LANGUAGE plpgsql SET lock_timeout = '5s' SET enable_seqscan = off AS $$
BEGIN
    PERFORM $s.be_durable();
    FOR n IN 1..cardinality(kinds) LOOP
        CONTINUE WHEN EXISTS (
            SELECT FROM $s.entities WHERE shard = shards[n] AND digest = digests[n] AND kind IS NULL
        );
        INSERT INTO $s.snapshots
            VALUES (kinds[n], keys[n], seqs[n], timestamps[n], versions[n], checksums[n], states[n])
            ON CONFLICT (key, kind, seq) DO UPDATE SET timestamp_ms = excluded.timestamp_ms,
                schema_version = excluded.schema_version, checksum = excluded.checksum,
                state = excluded.state;
        CONTINUE WHEN keep[n] IS NULL;
        DELETE FROM $s.snapshots WHERE key = keys[n] AND kind = kinds[n] AND seq <= (
            SELECT seq FROM $s.snapshots WHERE key = keys[n] AND kind = kinds[n]
            ORDER BY seq DESC OFFSET keep[n] LIMIT 1
        );
    END LOOP;
    RETURN ARRAY(
        SELECT (SELECT coalesce(min(seq), 0)::text FROM $s.snapshots WHERE key = keys[n] AND kind = kinds[n])
        FROM generate_series(1, cardinality(kinds)) n
    );
END $$;

-- The frequent reads are functions because these keep their plans. Planning such a statement takes
-- several times as long as running it.

-- Returns each entity's last stored event and its deletion point, which is -1 if it is erased.
CREATE FUNCTION $s.heads(shards integer[], digests bytea[], kinds text[], keys text[])
RETURNS TABLE (last_seq bigint, deletion bigint) LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET jit = off AS $$
BEGIN
    FOR n IN 1..cardinality(shards) LOOP
        RETURN QUERY SELECT
            coalesce((
                SELECT seq FROM $s.events WHERE key = keys[n] AND kind = kinds[n] ORDER BY seq DESC LIMIT 1
            ), 0),
            coalesce((
                SELECT CASE WHEN kind IS NULL THEN -1 ELSE deleted_to END FROM $s.entities
                WHERE shard = shards[n] AND digest = digests[n]
            ), 0);
    END LOOP;
END $$;

-- Returns the bytes that an event counts against the budget of a read.
CREATE FUNCTION $s.size(e $s.events) RETURNS bigint LANGUAGE sql IMMUTABLE AS $$
    SELECT 1024::bigint + octet_length(e.header) + octet_length(e.payload)
$$;

-- Returns an entity's events, even if they are deleted, until the budget is spent.
CREATE FUNCTION $s.replay(of_kind text, of_key text, after bigint, through bigint, budget bigint)
RETURNS SETOF $s.events LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET jit = off AS $$
DECLARE
    event $s.events;
BEGIN
    FOR event IN SELECT * FROM $s.events
        WHERE key = of_key AND kind = of_kind AND seq > after AND seq <= through ORDER BY seq
    LOOP
        RETURN NEXT event;
        budget := budget - $s.size(event);
        EXIT WHEN budget <= 0;
    END LOOP;
END $$;

-- Returns a shard's events until the budget is spent, and skips most that do not match a filter's
-- kinds, tags and names. Only deletions whose `seq` is at least `hiding` hide events.
CREATE FUNCTION $s.page(
    of_shard integer, after bigint, through bigint, kinds text[], tags bytea[], names bytea[],
    hiding bigint, budget bigint
) RETURNS SETOF $s.events LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET jit = off AS $$
DECLARE
    event $s.events;
BEGIN
    FOR event IN SELECT * FROM $s.events e
        WHERE shard = of_shard AND position > after AND position <= through
            AND ((cardinality(kinds) = 0 OR kind = ANY (kinds))
                AND (cardinality(tags) = 0 OR EXISTS (SELECT FROM unnest(tags) t WHERE position(t IN header) > 0))
                OR EXISTS (SELECT FROM unnest(names) n WHERE position(n IN header) > 0))
            AND (
                SELECT true FROM $s.deletions
                WHERE key = e.key AND kind = e.kind AND seq >= greatest(e.seq, hiding) LIMIT 1
            ) IS NULL
        ORDER BY position
    LOOP
        RETURN NEXT event;
        budget := budget - $s.size(event);
        EXIT WHEN budget <= 0;
    END LOOP;
END $$;
