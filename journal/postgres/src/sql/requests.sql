-- The index of request ids, which has no version of its own because no event depends on it.

-- The owner adds an entity's requests only once it has to search them, so a commit pays nothing. An
-- entity's rows cover one range of its events without a gap. `hash` is the request's fingerprint.
CREATE TABLE $s.requests (
    key text COLLATE "C",
    kind text COLLATE "C",
    seq bigint,
    hash bigint NOT NULL,
    PRIMARY KEY (key, kind, seq),
    FOREIGN KEY (key, kind, seq) REFERENCES $s.events (key, kind, seq) ON DELETE CASCADE
);
CREATE INDEX ON $s.requests (hash);
