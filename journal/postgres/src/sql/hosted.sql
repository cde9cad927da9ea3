-- Replaces `timeline` on a server that withholds its WAL functions, as Aurora does by default. Such a
-- server shows no sign of a restore, so every start of the server counts as one.
CREATE OR REPLACE FUNCTION $s.timeline() RETURNS bigint LANGUAGE plpgsql AS $$
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE 'the server is a standby' USING ERRCODE = 'read_only_sql_transaction';
    END IF;
    RETURN hashtextextended(concat_ws(' ', '$s.cluster'::regclass::oid,
        extract(epoch FROM pg_postmaster_start_time())), 0);
END $$;

-- A new schema has no history that could have been lost.
UPDATE $s.history SET timeline = $s.timeline() WHERE NOT EXISTS (SELECT FROM $s.cluster);
