-- Restores of a backup, which need version 3.

-- Has a row until a restore has finished. No node starts meanwhile, so any registration is the
-- restore's own.
CREATE TABLE $s.restore (
    is_only_row boolean PRIMARY KEY DEFAULT true CHECK (is_only_row),
    source text NOT NULL,
    progress bigint NOT NULL DEFAULT 0
);

-- Creates the cluster for a restore, unless there is one. `parents` has the parent of each split, and
-- `pinned_by` the number of the split of each hash in `pinned`.
CREATE FUNCTION $s.begin_restore(
    new_id bigint, new_name text, initial integer, of_source text, number bigint,
    parents integer[], pinned_by integer[], pinned bigint[]
) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
    PERFORM $s.be_durable();
    INSERT INTO $s.cluster VALUES (true, new_id, new_name, initial) ON CONFLICT DO NOTHING;
    IF FOUND THEN
        PERFORM $s.upgrade();
        INSERT INTO $s.restore (source) VALUES (of_source);
        INSERT INTO $s.shards (shard, term, epoch, last_index)
            SELECT n, number, number, number << 16 FROM generate_series(0, initial + cardinality(parents) - 1) n;
        INSERT INTO $s.splits SELECT initial + n - 1, parents[n], 0, 0,
            ARRAY(SELECT hash FROM unnest(pinned_by, pinned) p (split, hash) WHERE split = n - 1)
            FROM generate_subscripts(parents, 1) n;
        UPDATE $s.history SET lineage = number;
    END IF;
    -- No node has seen the data, and the progress is as old as the rows, so a failover loses nothing.
    UPDATE $s.history SET timeline = $s.timeline(), has_loss = false, indexes = '{}' FROM $s.restore
        WHERE NOT EXISTS (SELECT FROM $s.nodes WHERE expires_at > now());
END $$;

-- Ends a session's restore and frees its shards. Returns false if the session was replaced.
CREATE FUNCTION $s.finish_restore(my_session bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
    DELETE FROM $s.nodes WHERE session = my_session;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    UPDATE $s.shards SET session = NULL, lease_until = '-infinity';
    DELETE FROM $s.restore;
    RETURN true;
END $$;
