-- PostgreSQL never analyzes a table with few changes, and assumes that it has about a thousand rows.
-- It would then compile the statement in `poll` for every call, which takes over 10 ms. Only the
-- functions that already set `lock_timeout` change, because a setting prevents inlining.
DECLARE
    routine regprocedure;
BEGIN
    FOR routine IN SELECT oid FROM pg_proc
        WHERE pronamespace = '$s'::regnamespace AND pg_has_role(proowner, 'USAGE')
            AND 'lock_timeout=5s' = ANY (proconfig) AND 'jit=off' <> ALL (proconfig)
    LOOP
        EXECUTE format('ALTER FUNCTION %s SET jit = off', routine);
    END LOOP;
END;
