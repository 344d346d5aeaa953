-- TRUNCATE must not pass undecided rows, on any connection: their undo would put deleted rows back.

-- Whether an undo record may have rows of a table. Anybody can create something named undo_log, and its code
-- would run as the caller. So only the logs of those count who could also put a trigger on the table.
CREATE OR REPLACE FUNCTION accede_capture.has_undecided_rows(home regclass) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  log record;
  is_undecided boolean;
BEGIN
  FOR log IN
    SELECT c.oid, c.relnamespace::regnamespace AS place, accede_capture.table_key(n.nspname, t.relname) AS key
    FROM pg_class t JOIN pg_namespace n ON n.oid = t.relnamespace, pg_class c
    JOIN pg_proc p ON p.pronamespace = c.relnamespace AND p.proname = 'accede_is_undecided'
      AND oidvectortypes(p.proargtypes) = 'pg_snapshot, bigint[]' AND p.proowner = c.relowner
    WHERE t.oid = home AND c.relname = 'undo_log' AND c.relkind = 'r'
      AND (pg_has_role(c.relowner, t.relowner, 'MEMBER') OR has_table_privilege(c.relowner, t.oid, 'TRIGGER'))
      AND has_schema_privilege(c.relnamespace, 'USAGE') AND has_function_privilege(p.oid, 'EXECUTE')
  LOOP
    IF current_setting('transaction_isolation') LIKE 'read %' THEN
      EXECUTE format('SELECT %s.accede_is_undecided(pg_current_snapshot(), $1)', log.place)
      INTO is_undecided USING ARRAY[log.key];
    -- Above READ COMMITTED, that search always says yes.
    ELSIF has_table_privilege(log.oid, 'SELECT') AND NOT row_security_active(log.oid) THEN
      EXECUTE format('SELECT EXISTS (SELECT FROM %s.undo_log WHERE log_status = 0 AND $1 = ANY (row_keys))', log.place)
      INTO is_undecided USING log.key;
    ELSE
      is_undecided := NULL;
    END IF;
    -- A test fixture that empties undo_log too leaves nothing to undo.
    IF is_undecided IS NOT FALSE AND NOT EXISTS (
      SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND relation = log.oid AND mode = 'AccessExclusiveLock')
    THEN
      IF is_undecided IS NULL THEN
        RAISE feature_not_supported USING
          MESSAGE = format('accede: above READ COMMITTED, this role cannot tell whether %s has undecided rows', home),
          HINT = 'Run the TRUNCATE at READ COMMITTED.';
      END IF;
      RETURN true;
    END IF;
  END LOOP;
  RETURN false;
END $$;

-- The condition of a table's trigger for TRUNCATE. It waits until the table has no undecided rows, and
-- returns false. The table is already locked, so it gives way if an undo or anybody else has to wait for it.
CREATE OR REPLACE FUNCTION accede_capture.record(home regclass, default_limit interval) RETURNS boolean
LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  deadline timestamptz := clock_timestamp() + coalesce(nullif(current_setting('lock_timeout')::interval, '0'), default_limit);
BEGIN
  WHILE accede_capture.has_undecided_rows(home) LOOP
    -- Above READ COMMITTED, it could not see the decision.
    IF clock_timestamp() > deadline OR current_setting('transaction_isolation') NOT LIKE 'read %' OR EXISTS (
      SELECT FROM pg_locks WHERE NOT granted AND waitstart < clock_timestamp() - interval '1 s'
        AND pg_backend_pid() = ANY (pg_blocking_pids(pid)))
    THEN
      RAISE serialization_failure USING
        MESSAGE = format('accede: cannot truncate %s, because a global transaction may still undo its changes there', home),
        HINT = 'Try again once that transaction has ended. accede tx list shows the open ones.';
    END IF;
    PERFORM pg_sleep(0.02);
  END LOOP;
  RETURN false;
END $$;

GRANT EXECUTE ON FUNCTION accede_capture.has_undecided_rows, accede_capture.record(regclass, interval) TO PUBLIC;
