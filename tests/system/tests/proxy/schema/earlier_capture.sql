-- Accede's capture. It records the rows that triggers, functions and views change in a branch of a
-- global transaction, so that a rollback can restore them. Run it as the owner of the tables.
CREATE SCHEMA IF NOT EXISTS accede_capture;
GRANT USAGE ON SCHEMA accede_capture TO PUBLIC;

-- Tables whose rows stay after a rollback, such as logs.
CREATE TABLE IF NOT EXISTS accede_capture.kept (name regclass PRIMARY KEY);
GRANT SELECT ON accede_capture.kept TO PUBLIC;

CREATE OR REPLACE FUNCTION accede_capture.is_own(table_name name) RETURNS boolean
LANGUAGE sql IMMUTABLE
RETURN table_name = 'undo_log'
  OR starts_with(table_name, 'accede_') AND table_name NOT IN ('accede_inbox', 'accede_answer');

-- The setting accede.xid switches the capture on. It holds one of:
--   an XID      a branch of accede proxy, which must not commit without its undo record
--   'library'   a branch of the Rust library
--   'required'  no branch, in a session that must not write outside of one
CREATE OR REPLACE FUNCTION accede_capture.branch() RETURNS text LANGUAGE sql STABLE
RETURN nullif(nullif(current_setting('accede.xid', true), ''), 'required');

CREATE OR REPLACE FUNCTION accede_capture.has_triggers(id oid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN 3 <= (SELECT count(*) FROM pg_catalog.pg_trigger t WHERE t.tgrelid = id
               AND t.tgenabled = 'A' AND starts_with(t.tgname, 'accede_capture_'));
END $$;

-- Triggers that call this function do not look at accede.xid, and must be installed again.
DROP FUNCTION IF EXISTS accede_capture.note CASCADE;

CREATE OR REPLACE FUNCTION accede_capture.guard() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  RAISE feature_not_supported USING
    MESSAGE = 'accede: a write in a global transaction cannot commit without its undo record; '
      'connect to accede proxy instead of the database',
    HINT = 'If you do, send SET accede.xid as a statement of its own.';
END $$;

-- A trigger's WHEN condition calls this, because the condition runs at the moment of the change,
-- whereas AFTER triggers run later and out of order. The images go into transaction-local settings,
-- which savepoints roll back and which need no WAL. Each setting holds more than the one before, so
-- that neither their number nor the cost of appending grows quickly.
CREATE OR REPLACE FUNCTION accede_capture.record(home regclass, old_row bytea, new_row bytea)
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  n integer := nullif(current_setting('accede.chunks', true), '');
  chunk text;
BEGIN
  IF n IS NULL THEN
    n := set_config('accede.chunks', '1', true);
    IF current_setting('accede.xid') = 'required' THEN
      RAISE feature_not_supported USING
        MESSAGE = format('accede: a write to %s outside a global transaction, which this connection requires', home),
        HINT = 'Check that the XID reaches this code. For a deliberate plain write, run SET LOCAL accede.xid = '''' first.';
    ELSIF current_setting('accede.xid') <> 'library' THEN
      -- COMMIT runs the query of a held cursor, unless release() has closed it. A deferred trigger
      -- would not do, because SET CONSTRAINTS fires it early.
      EXECUTE 'DECLARE accede_guard CURSOR WITH HOLD FOR SELECT accede_capture.guard()';
      RAISE INFO USING MESSAGE = 'accede: first change', ERRCODE = 'AC000';
    END IF;
  END IF;
  chunk := set_config('accede.chunk' || n, concat(current_setting('accede.chunk' || n, true),
    home::oid, ',', encode(old_row, 'hex'), ',', encode(new_row, 'hex'), ';'), true);
  IF octet_length(chunk) > 1024 * n THEN
    IF n >= 512 OR octet_length(chunk) > 1 << 27 THEN
      RAISE program_limit_exceeded USING
        MESSAGE = 'accede: the captured rows of this branch are too large',
        HINT = 'Change fewer rows in one local transaction, or use XA mode.';
    END IF;
    chunk := set_config('accede.chunks', (n + 1)::text, true);
  END IF;
  RETURN false;
END $$;

-- The tables that the transaction may have written, as its own locks reveal them. Temporary and kept
-- tables do not count.
CREATE OR REPLACE FUNCTION accede_capture.written()
RETURNS TABLE (id oid, kind text) LANGUAGE plpgsql AS $$
DECLARE
  held_mode text;
BEGIN
  -- Only a write to a foreign table needs no transaction id.
  IF pg_current_xact_id_if_assigned() IS NULL AND NOT EXISTS (SELECT FROM pg_catalog.pg_foreign_table) THEN
    RETURN;
  END IF;
  FOR id, held_mode IN
    SELECT l.relation, l.mode FROM pg_lock_status() l
    WHERE l.pid = pg_backend_pid() AND l.locktype = 'relation'
      AND l.mode IN ('RowExclusiveLock', 'AccessExclusiveLock')
  LOOP
    SELECT CASE
      WHEN c.relkind NOT IN ('r', 'p', 'f', 'm') OR c.relpersistence = 't' THEN NULL
      WHEN EXISTS (SELECT FROM accede_capture.kept k
                   WHERE k.name = coalesce(pg_partition_root(c.oid), c.oid)) THEN NULL
      WHEN held_mode = 'AccessExclusiveLock' THEN 'altered'
      WHEN c.relname = 'accede_outbox' THEN 'outbox'
      WHEN accede_capture.is_own(c.relname) OR accede_capture.has_triggers(c.oid) THEN 'captured'
      WHEN c.relkind = 'f' OR c.relnamespace = 'pg_catalog'::regnamespace THEN 'uncapturable'
      ELSE 'uncaptured' END
    INTO kind FROM pg_catalog.pg_class c WHERE c.oid = id;
    IF NOT FOUND THEN
      kind := 'altered';
    END IF;
    IF kind IS NOT NULL THEN
      RETURN NEXT;
    END IF;
  END LOOP;
END $$;

-- Returns the images in the order of the changes, after any sign of a write that they do not show.
DROP FUNCTION IF EXISTS accede_capture.take(boolean);
CREATE OR REPLACE FUNCTION accede_capture.take(branch text, publishes boolean)
RETURNS TABLE (kind text, content text) LANGUAGE plpgsql AS $$
DECLARE
  written record;
BEGIN
  FOR written IN SELECT * FROM accede_capture.written() LOOP
    kind := CASE
      WHEN accede_capture.branch() IS DISTINCT FROM branch THEN 'off'
      -- The images hold text in the client's encoding.
      WHEN pg_client_encoding() <> 'UTF8' THEN 'encoding'
      ELSE written.kind END;
    IF kind <> 'captured' AND NOT (kind = 'outbox' AND publishes) THEN
      content := written.id::regclass;
      RETURN NEXT;
    END IF;
  END LOOP;
  kind := 'images';
  FOR n IN 1 .. coalesce(nullif(current_setting('accede.chunks', true), ''), '0')::integer LOOP
    content := coalesce(current_setting('accede.chunk' || n, true), '');
    RETURN NEXT;
  END LOOP;
END $$;

-- The proxy calls this ahead of a transaction's first statement, to make it a branch of the global
-- transaction xid, or of none if that is NULL. Returns the server's process id.
CREATE OR REPLACE FUNCTION accede_capture.join(xid text, lock_timeout_ms integer)
RETURNS integer LANGUAGE plpgsql AS $$
DECLARE
  unused text;
BEGIN
  IF accede_capture.branch() IS DISTINCT FROM xid THEN
    IF pg_current_xact_id_if_assigned() IS NOT NULL THEN
      IF EXISTS (SELECT FROM accede_capture.written()) THEN
        RAISE feature_not_supported USING
          MESSAGE = format('accede: this local transaction has written %s, so it cannot continue %s; '
            'begin and commit it inside the global transaction',
            coalesce('in global transaction ' || accede_capture.branch(), 'outside a global transaction'),
            coalesce('in global transaction ' || xid, 'outside of it'));
      END IF;
    END IF;
    unused := set_config('accede.xid', xid, true);
  END IF;
  IF current_setting('lock_timeout')::interval NOT BETWEEN '1 ms' AND lock_timeout_ms * interval '1 ms' THEN
    unused := set_config('lock_timeout', lock_timeout_ms::text, true);
  END IF;
  RETURN pg_backend_pid();
END $$;

-- The proxy's take(), which first runs the deferred triggers. If the proxy has seen no change, its
-- COMMIT is already on the way, so anything to report is raised as an error.
CREATE OR REPLACE FUNCTION accede_capture.collect(xid text, has_changes boolean)
RETURNS TABLE (kind text, content text) LANGUAGE plpgsql AS $$
BEGIN
  IF pg_current_xact_id_if_assigned() IS NOT NULL THEN
    SET CONSTRAINTS ALL IMMEDIATE;
  END IF;
  FOR kind, content IN SELECT * FROM accede_capture.take(xid, false) LOOP
    IF NOT has_changes THEN
      RAISE USING ERRCODE = 'AC001', TABLE = left(content, 200), MESSAGE = kind;
    END IF;
    RETURN NEXT;
  END LOOP;
END $$;

-- Lets a branch of the proxy commit. A later change declares a new guard.
CREATE OR REPLACE FUNCTION accede_capture.release() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  guard refcursor := 'accede_guard';
  unused text := set_config('accede.chunks', '', true);
BEGIN
  CLOSE guard;
END $$;

GRANT EXECUTE ON FUNCTION accede_capture.is_own, accede_capture.branch, accede_capture.has_triggers,
  accede_capture.guard, accede_capture.record, accede_capture.written, accede_capture.take,
  accede_capture.join, accede_capture.collect, accede_capture.release TO PUBLIC;

-- The application's tables, and whether the capture is installed on them and all their partitions.
CREATE OR REPLACE VIEW accede_capture.tables AS
SELECT c.oid::regclass AS name, CASE
  WHEN c.oid IN (SELECT name FROM accede_capture.kept) THEN 'kept'
  WHEN NOT EXISTS (
    SELECT FROM (SELECT c.oid UNION SELECT relid FROM pg_partition_tree(c.oid)) p(id)
    WHERE NOT accede_capture.has_triggers(p.id)) THEN 'captured'
  WHEN NOT pg_has_role(c.relowner, 'USAGE') THEN 'not owned'
  ELSE 'missing' END AS state
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND NOT c.relispartition
  AND n.nspname NOT IN ('information_schema', 'accede_capture') AND n.nspname !~ '^(pg_|_timescaledb)'
  AND NOT accede_capture.is_own(c.relname)
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.deptype = 'e'
                  AND d.classid = 'pg_catalog.pg_class'::regclass AND d.objid = c.oid);
GRANT SELECT ON accede_capture.tables TO PUBLIC;

CREATE OR REPLACE FUNCTION accede_capture.install(name regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  event text;
  images text;
BEGIN
  FOR event, images IN VALUES
    ('insert', 'NULL, record_send(NEW.*)'),
    ('update', 'record_send(OLD.*), record_send(NEW.*)'),
    ('delete', 'record_send(OLD.*), NULL')
  LOOP
    -- The table is a constant because tableoid can be 0 in a condition. The trigger's function
    -- never runs; it is one that older agents accept.
    EXECUTE format($sql$
      CREATE OR REPLACE TRIGGER accede_capture_%2$s AFTER %2$s ON %1$s FOR EACH ROW
      WHEN (current_setting('accede.xid', true) <> '' AND accede_capture.record(%1$L, %3$s))
      EXECUTE FUNCTION suppress_redundant_updates_trigger();
      ALTER TABLE %1$s ENABLE ALWAYS TRIGGER accede_capture_%2$s $sql$, name, event, images);
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION accede_capture.uninstall(name regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  trigger_name text;
BEGIN
  FOR trigger_name IN SELECT t.tgname FROM pg_catalog.pg_trigger t
                      WHERE t.tgrelid = name AND starts_with(t.tgname, 'accede_capture_')
  LOOP
    EXECUTE format('DROP TRIGGER %I ON %s', trigger_name, name);
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION accede_capture.keep(names text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  given text;
  found_table regclass;
  key record;
BEGIN
  FOREACH given IN ARRAY names LOOP
    SELECT t.name INTO found_table FROM accede_capture.tables t
    JOIN pg_catalog.pg_class c ON c.oid = t.name
    WHERE given IN (c.relname, t.name::text, c.relnamespace::regnamespace || '.' || c.relname)
    ORDER BY pg_table_is_visible(c.oid) DESC LIMIT 1;
    IF NOT FOUND THEN
      RAISE undefined_table USING MESSAGE = format(
        'cannot keep %L: there is no such table; name it as table or schema.table', given);
    END IF;
    INSERT INTO accede_capture.kept VALUES (found_table) ON CONFLICT DO NOTHING;
    PERFORM accede_capture.uninstall(found_table);
  END LOOP;
  FOR key IN
    SELECT k.conname, k.conrelid::regclass AS child, k.confrelid::regclass AS parent
    FROM pg_catalog.pg_constraint k
    WHERE k.contype = 'f' AND k.conparentid = 0
      AND NOT (k.confdeltype IN ('a', 'r') AND k.confupdtype IN ('a', 'r'))
      AND k.conrelid IN (SELECT name FROM accede_capture.kept)
      AND k.confrelid NOT IN (SELECT name FROM accede_capture.kept)
  LOOP
    RAISE feature_not_supported USING MESSAGE = format(
      'cannot keep %s: its foreign key %I changes its rows along with those of %s, and a rollback '
      'would not restore them; drop the foreign key, or do not keep the table',
      key.child, key.conname, key.parent);
  END LOOP;
END $$;

SELECT accede_capture.keep(ARRAY[E'visits']::text[]);

-- Repeat this in every migration that creates a table.
SELECT accede_capture.install(name) FROM accede_capture.tables WHERE state = 'missing';
