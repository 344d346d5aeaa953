-- Makes waiting reads cheaper for a proxy with held sessions. Without this function, the proxy sends its
-- body with each wait, and the server compiles that again.

-- Waits until none of the global transactions `awaited` locks one of the `locked_rows`, which look like
-- `16384/(0,1)`. With `may_extend`, a longer lock_timeout of the session replaces the limit. It has no
-- rights but its caller's. Each block that locks rows ends by raising AC001, which releases them.
CREATE OR REPLACE FUNCTION accede_await_writers(locked_rows text, awaited text[], limit_ms bigint, may_extend boolean)
RETURNS void LANGUAGE plpgsql AS $$
DECLARE
    deadline timestamptz := clock_timestamp()
        + greatest(limit_ms * interval '1 ms', CASE WHEN may_extend THEN current_setting('lock_timeout')::interval END);
    home regclass;
    places tid[];
    search text;
    freed tid;
    writers text;
    others_ids text[];
    left_ms int;
    -- Earlier proxies would carry this setting between sessions if they saw its name in set_config.
    timeout_setting CONSTANT text := 'lock_timeout';
BEGIN
    FOR home, places IN
        SELECT split_part(place, '/', 1)::oid, array_agg(split_part(place, '/', 2)::tid)
        FROM unnest(string_to_array(locked_rows, ' ')) place GROUP BY 1
    LOOP
        -- A role's rights may be on the partitioned table alone.
        search := format('SELECT ctid FROM %s WHERE tableoid = %s AND ctid = ANY ($1)',
            CASE WHEN has_any_column_privilege(home, 'UPDATE') THEN 'ONLY ' || home ELSE coalesce(pg_partition_root(home), home)::text END,
            home::oid);
        LOOP
            SELECT string_agg(DISTINCT xid, ' or ') FILTER (WHERE relation = home AND xid = ANY (awaited)),
                          array_agg(transactionid::text) FILTER (WHERE transactionid IS NOT NULL AND (xid = ANY (awaited)) IS NOT TRUE)
            INTO writers, others_ids FROM (
                -- Two advisory locks mark a held session with its XID.
                SELECT relation, transactionid, string_agg(lpad(to_hex(objid::int8), 8, '0'), '') FILTER (WHERE is_mark)
                    OVER (PARTITION BY virtualtransaction ORDER BY classid ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING) AS xid
                FROM pg_catalog.pg_locks,
                    LATERAL (SELECT locktype = 'advisory' AND objsubid = 2 AND classid IN (1633900616, 1633900620)) mark (is_mark)
                WHERE granted AND (locktype = 'transactionid' OR (mode = 'RowExclusiveLock' OR is_mark)
                    AND database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database()))) locks;
            EXIT WHEN writers IS NULL;

            -- Keep the rows that are locked, unless that is visibly by another transaction.
            BEGIN
                EXECUTE format('SELECT ARRAY(%1$s AND (xmax::text = ANY ($2)) IS NOT TRUE
                    EXCEPT SELECT * FROM (%1$s FOR SHARE SKIP LOCKED) free)', search)
                INTO places USING places, others_ids;
                RAISE SQLSTATE 'AC001';
            EXCEPTION
                WHEN SQLSTATE 'AC001' THEN
                -- The role may lack the right to lock, or the transaction may be read-only.
                WHEN OTHERS THEN EXIT;
            END;
            EXIT WHEN cardinality(places) = 0;

            left_ms := extract(epoch FROM deadline - clock_timestamp()) * 1000;
            IF left_ms <= 0 THEN
                RAISE lock_not_available USING
                    MESSAGE = format('accede: a read of %s has waited for the global transaction %s for all of --lock-wait', home, writers),
                    HINT = 'See accede tx why. If that is the transaction of this request, read under its XID. A worker in local waits longer with a higher lock_timeout.';
            END IF;

            -- A wait for the row's lock lets deadlocks be found. It is short, because the lock may turn out
            -- to be that of an ordinary transaction's savepoint.
            BEGIN
                PERFORM set_config(timeout_setting, least(left_ms, 2000)::text, true);
                EXECUTE search || ' LIMIT 1 FOR SHARE' INTO freed USING places;
                -- Without a row, all have been replaced, or row-level security keeps them from being locked.
                places := CASE WHEN freed IS NULL THEN '{}' ELSE array_remove(places, freed) END;
                RAISE SQLSTATE 'AC001';
            EXCEPTION WHEN SQLSTATE 'AC001' OR lock_not_available OR serialization_failure THEN
            END;
        END LOOP;
    END LOOP;
END $$;
GRANT EXECUTE ON FUNCTION accede_await_writers TO PUBLIC;
