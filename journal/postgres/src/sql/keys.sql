-- Encryption, and version 3. Releases of version 1 ignore these additions until `upgrade` has run.

-- A node that understands version 3 repeats its session in `capable_session`. `master_key` is the
-- id of the key with which it wants the database encrypted.
ALTER TABLE $s.nodes ADD COLUMN capable_session bigint, ADD COLUMN master_key text;

CREATE FUNCTION $s.reject_older_release() RETURNS void LANGUAGE plpgsql STABLE AS $$
BEGIN
    IF EXISTS (SELECT FROM $s.migrations WHERE version >= 3) THEN
        RAISE 'the schema has version 3, which this release cannot read; upgrade the node';
    END IF;
END $$;

CREATE FUNCTION $s.check_registration() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    PERFORM $s.reject_older_release();
    RETURN NEW;
END $$;

CREATE TRIGGER check_registration BEFORE INSERT OR UPDATE OF session ON $s.nodes FOR EACH ROW
    WHEN (NEW.capable_session IS DISTINCT FROM NEW.session) EXECUTE FUNCTION $s.check_registration();

-- Gives the schema version 3, unless a node of an older release is live. One that is only paused or
-- cut off loses its registration, and stops when it tries to renew that.
CREATE FUNCTION $s.upgrade() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    older bigint;
BEGIN
    PERFORM $s.be_durable();
    IF NOT EXISTS (SELECT FROM $s.migrations WHERE version = 3) THEN
        LOCK TABLE $s.nodes IN SHARE ROW EXCLUSIVE MODE;
        SELECT node INTO older FROM $s.nodes
            WHERE capable_session IS DISTINCT FROM session AND expires_at > clock_timestamp();
        IF FOUND THEN
            RAISE 'node % runs an older release; stop all nodes, and then start each with the new release', older;
        END IF;
        DELETE FROM $s.nodes WHERE capable_session IS DISTINCT FROM session;
        INSERT INTO $s.migrations VALUES (3, now()) ON CONFLICT DO NOTHING;
    END IF;
END $$;

-- The keys of the rows, wrapped by a master key. `id` is random and not 0, so that a restore of the
-- database cannot give it to another key.
CREATE TABLE $s.data_keys (number integer PRIMARY KEY, id integer NOT NULL UNIQUE, wrapped bytea NOT NULL);

-- The progress of encrypting the rows that are older than the first key, if any remain. The events
-- come first, from the last shard to the first. Shard -1 stands for the snapshots.
CREATE TABLE $s.plaintext (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    shard integer NOT NULL,
    after bigint NOT NULL DEFAULT 0
);

-- Begins a write of rows, which fails unless they have the newest key, or 0 and there is none. A row
-- therefore never lacks its key, and no unencrypted one follows the first key. Returns true.
CREATE FUNCTION $s.use_key(key_id integer) RETURNS boolean LANGUAGE plpgsql SET lock_timeout = '5s' AS $$
BEGIN
    LOCK TABLE $s.data_keys IN ROW SHARE MODE;
    IF key_id <> coalesce((SELECT id FROM $s.data_keys ORDER BY number DESC LIMIT 1), 0) THEN
        RAISE 'the encryption key has changed' USING ERRCODE = 'DU002';
    END IF;
    RETURN true;
END $$;

-- Replaces all keys, unless another live node wants another master key.
CREATE FUNCTION $s.change_keys(
    my_session bigint, master text, newest integer, ids integer[], all_wrapped bytea[]
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM $s.be_durable();
    LOCK TABLE $s.data_keys IN EXCLUSIVE MODE;
    PERFORM $s.use_key(newest);
    LOCK TABLE $s.nodes IN SHARE ROW EXCLUSIVE MODE;
    IF EXISTS (
        SELECT FROM $s.nodes WHERE session <> my_session AND expires_at > clock_timestamp()
            AND (capable_session, master_key) IS DISTINCT FROM (session, master)
    ) THEN
        RETURN;
    END IF;
    PERFORM $s.upgrade();
    IF newest = 0 AND (EXISTS (SELECT FROM $s.events) OR EXISTS (SELECT FROM $s.snapshots)) THEN
        INSERT INTO $s.plaintext (shard) SELECT max(shard) FROM $s.shards;
    END IF;
    DELETE FROM $s.data_keys;
    INSERT INTO $s.data_keys SELECT n, ids[n], all_wrapped[n] FROM generate_subscripts(ids, 1) n;
END $$;

-- Returns a shard's events until the budget is spent, and skips most that do not match a filter's
-- kinds, tags and names. Only deletions whose `seq` is at least `hiding` hide events. An encrypted
-- event has an empty header, and may have any tag or name.
CREATE FUNCTION $s.scan(
    of_shard integer, after bigint, through bigint, kinds text[], tags bytea[], names bytea[],
    hiding bigint, budget bigint
) RETURNS SETOF $s.events LANGUAGE plpgsql STABLE
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off
SET jit = off SET lock_timeout = '5s' AS $$
DECLARE
    event $s.events;
BEGIN
    FOR event IN SELECT * FROM $s.events e
        WHERE shard = of_shard AND position > after AND position <= through
            AND ((cardinality(kinds) = 0 OR kind = ANY (kinds))
                AND (cardinality(tags) = 0
                    OR EXISTS (SELECT FROM unnest(tags) t WHERE header = '' OR position(t IN header) > 0))
                OR EXISTS (SELECT FROM unnest(names) n WHERE header = '' OR position(n IN header) > 0))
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

-- Only older releases call this. In version 3, they would miss events without noticing.
CREATE OR REPLACE FUNCTION $s.page(
    of_shard integer, after bigint, through bigint, kinds text[], tags bytea[], names bytea[],
    hiding bigint, budget bigint
) RETURNS SETOF $s.events LANGUAGE plpgsql STABLE AS $$
BEGIN
    PERFORM $s.reject_older_release();
    RETURN QUERY SELECT * FROM $s.scan(of_shard, after, through, kinds, tags, names, hiding, budget);
END $$;
