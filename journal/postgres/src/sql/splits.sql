-- Shard splits, which need version 3.
--
-- A split moves no rows. Events and deletions keep the shard that wrote them, so a new shard finds
-- its early ones among those of its ancestors. Entities belong to their initial shard, the root.

CREATE TABLE $s.splits (
    shard integer PRIMARY KEY,
    parent integer NOT NULL,
    term bigint NOT NULL,
    index bigint NOT NULL,
    pinned bigint[] NOT NULL
);
CREATE INDEX ON $s.splits (parent, index);

-- Sees the splits for which the calling statement has waited.
CREATE FUNCTION $s.shard_count() RETURNS integer LANGUAGE plpgsql AS $$
BEGIN
    RETURN (SELECT max(shard) + 1 FROM $s.shards);
END $$;

-- Returns the index of the newest commit that has deleted or erased events of a shard, or split it.
CREATE OR REPLACE FUNCTION $s.last_deletion(of_shard integer) RETURNS bigint LANGUAGE plpgsql STABLE
SET lock_timeout = '5s' AS $$
BEGIN
    RETURN greatest(0,
        (SELECT max(position) >> 16 FROM $s.deletions WHERE shard = of_shard),
        (SELECT position >> 16 FROM $s.compactions WHERE shard = of_shard),
        (SELECT max(index) FROM $s.splits WHERE parent = of_shard)
    );
END $$;

-- Completes a `group_commit` that was given no changed entities and no erasures, because it would
-- store those under their shards instead of their roots. Returns `accepted`.
CREATE FUNCTION $s.change_entities(
    accepted integer[],
    c_shard integer[], c_root integer[], c_digest bytea[], c_kind text[], c_key text[],
    c_deleted_to bigint[], c_deleted_position bigint[],
    x_shard integer[], x_root integer[], x_digest bytea[], x_position bigint[]
) RETURNS integer[] LANGUAGE plpgsql SET lock_timeout = '5s'
SET plan_cache_mode = force_generic_plan SET enable_seqscan = off SET enable_bitmapscan = off AS $$
BEGIN
    IF cardinality(c_shard) > 0 THEN
        WITH changed AS (
            SELECT * FROM unnest(c_shard, c_root, c_digest, c_kind, c_key, c_deleted_to, c_deleted_position)
                c (shard, root, digest, kind, key, deleted_to, deleted_position)
            WHERE shard = ANY (accepted)
        ), stored AS (
            INSERT INTO $s.entities SELECT root, digest, kind, key, deleted_to, deleted_position FROM changed
            ON CONFLICT (shard, digest) DO UPDATE
                SET deleted_to = excluded.deleted_to, deleted_position = excluded.deleted_position
        )
        INSERT INTO $s.deletions
            SELECT shard, deleted_position, kind, key, deleted_to, now() + interval '10 minutes'
            FROM changed WHERE deleted_to > 0;
    END IF;
    FOR n IN 1..cardinality(x_shard) LOOP
        CONTINUE WHEN x_shard[n] <> ALL (accepted);
        INSERT INTO $s.deletions
            SELECT x_shard[n], x_position[n], kind, key, 9223372036854775807, '-infinity' FROM $s.entities
            WHERE shard = x_root[n] AND digest = x_digest[n] AND kind IS NOT NULL;
        INSERT INTO $s.entities (shard, digest) VALUES (x_root[n], x_digest[n])
            ON CONFLICT (shard, digest) DO UPDATE
                SET kind = NULL, key = NULL, deleted_to = 0, deleted_position = 0;
    END LOOP;
    RETURN accepted;
END $$;
