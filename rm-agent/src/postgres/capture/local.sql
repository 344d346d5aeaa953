-- A local transaction of the proxy belongs to no global one, but must not overwrite a row that one may
-- still undo. It has an empty accede.xid, and 'local' in accede.started. Its rows are noted only for
-- their keys, and accede.tables lists their tables. accede.unnoted is on once rows are missing from the notes.

-- Whether a series of notes has grown past what is worth noting row by row; see append().
CREATE OR REPLACE FUNCTION accede_capture.is_bulk(series text) RETURNS boolean LANGUAGE sql STABLE
RETURN current_setting(series || 's', true) = '512' AND current_setting('accede.started', true) = 'local';

-- Whether RESET ALL may have erased the notes of a write, or kept them from being taken. A rollback to a
-- savepoint from before start() clears the same setting, but it also takes back the writes.
CREATE OR REPLACE FUNCTION accede_capture.is_reset() RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  IF current_setting('accede.started', true) = '' AND pg_current_xact_id_if_assigned() IS NOT NULL THEN
    RETURN EXISTS (SELECT FROM accede_capture.written());
  END IF;
  RETURN false;
END $$;

CREATE OR REPLACE FUNCTION accede_capture.note_table(home regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  tables oid[] := nullif(current_setting('accede.tables', true), '');
BEGIN
  IF tables IS NULL THEN
    RAISE INFO USING MESSAGE = 'accede: first change', ERRCODE = 'AC000';
  ELSIF home = ANY (tables) THEN
    RETURN;
  END IF;
  PERFORM set_config('accede.tables', (tables || home::oid)::text, true);
END $$;

-- Lets the current statement write this table without notes. Returns false.
CREATE OR REPLACE FUNCTION accede_capture.stop_noting(home oid) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  IF starts_with(current_setting('accede.copy', true), accede_capture.this_statement(0)) IS NOT TRUE THEN
    PERFORM set_config('accede.copy', accede_capture.this_statement(0) || ' '
      || (current_query() ~* '^[[:space:]]*copy[[:space:]]+["[:alpha:]][^;]*;?[[:space:]]*$'), true);
  END IF;
  RETURN concat(set_config('accede.shortcut', accede_capture.this_statement(home), true),
    set_config('accede.tail', '', true), set_config('accede.unnoted', 'on', true)) IS NULL;
END $$;

-- Stops noting the rows of a statement in this table, and forgets the notes so far, if no rollback concerns
-- the tables that the transaction has written. Returns whether it did. Only a branch that commits from now
-- on can have one of those rows, so the commit waits for the writers of these tables instead.
CREATE OR REPLACE FUNCTION accede_capture.drop_notes(home oid) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  since pg_snapshot := coalesce(nullif(current_setting('accede.snapshot', true), '')::pg_snapshot, pg_current_snapshot());
BEGIN
  IF has_function_privilege(to_regprocedure('accede_is_undecided(pg_snapshot, bigint[])'), 'EXECUTE') IS NOT TRUE THEN
    RETURN false;
  ELSIF accede_is_undecided(since, accede_capture.table_keys('{}')) THEN
    RETURN false;
  END IF;
  PERFORM set_config('accede.chunks', '', true), accede_capture.stop_noting(home);
  RETURN true;
END $$;

-- Like take(), but it refuses nothing. If rows are missing from the notes, it also returns 'bulk', with the
-- table_keys() if they are known.
CREATE OR REPLACE FUNCTION accede_capture.take_local() RETURNS TABLE (kind text, content text) LANGUAGE plpgsql AS $$
DECLARE
  tables oid[] := nullif(current_setting('accede.tables', true), '');
  locked oid[];
  has_overflowed boolean;
BEGIN
  IF tables IS NOT NULL THEN
    locked := ARRAY(SELECT l.relation FROM pg_lock_status() l
                    WHERE l.pid = pg_backend_pid() AND l.locktype = 'relation' AND l.mode = 'AccessExclusiveLock');
  END IF;
  IF locked <> '{}' THEN
    -- A test fixture that truncates all tables keeps the proxy from reading the undo records.
    IF EXISTS (SELECT FROM accede_capture.own o WHERE o.name = 'undo_log' AND o.id = ANY (locked)) THEN
      RETURN;
    END IF;
  END IF;
  IF locked && tables OR current_setting('accede.encoding', true) <> '' OR accede_capture.is_reset() THEN
    RETURN QUERY SELECT 'bulk', '';
    RETURN;
  END IF;
  has_overflowed := accede_capture.is_bulk('accede.chunk') OR accede_capture.is_bulk('accede.skip');
  IF has_overflowed OR current_setting('accede.unnoted', true) = 'on' THEN
    RETURN QUERY SELECT 'bulk', coalesce(array_to_string(accede_capture.table_keys('{}'), ' '), '');
  END IF;
  IF has_overflowed IS NOT TRUE THEN
    RETURN QUERY SELECT 'table', accede_capture.identify(id) FROM unnest(tables) id;
    RETURN QUERY SELECT * FROM accede_capture.notes();
  END IF;
END $$;

-- The hash by which undo_log.row_keys lists a table: the 128-bit FNV-1a of its lock key, folded in half.
CREATE OR REPLACE FUNCTION accede_capture.table_key(schema_name text, table_name text) RETURNS bigint
LANGUAGE plpgsql STABLE AS $$
DECLARE
  home bytea := convert_to(schema_name, 'UTF8');
  name bytea := convert_to(table_name, 'UTF8');
  key bytea := decode('01', 'hex') || int4send(length(home)) || home || int4send(length(name)) || name || int4send(0);
  mask CONSTANT bigint := 4294967295;
  -- The hash in four parts of 32 bits, from the highest to the lowest.
  a bigint := x'6c62272e'::bigint;
  b bigint := x'07bb0142'::bigint;
  c bigint := x'62b82175'::bigint;
  d bigint := x'6295c58d'::bigint;
BEGIN
  -- The prime is 2^88 + 315. Each part keeps its carry until the next step.
  FOR n IN 0 .. length(key) - 1 LOOP
    d := d # get_byte(key, n);
    a := ((a + (b >> 32)) & mask) * 315 + (((c + (d >> 32)) & mask) << 24);
    b := ((b & mask) + ((c + (d >> 32)) >> 32)) * 315 + ((d & mask) << 24);
    c := ((c + (d >> 32)) & mask) * 315;
    d := (d & mask) * 315;
  END LOOP;
  c := c + (d >> 32);
  b := b + (c >> 32);
  RETURN (((a + (b >> 32)) # c) << 32) | ((b # d) & mask);
END $$;

-- The hashes of the tables whose undecided rows may concern this transaction, or NULL for all: those in
-- which it has written, skipped or searched for rows, and their neighbors by foreign key. searched has
-- the words of the statements that may have missed a row.
CREATE OR REPLACE FUNCTION accede_capture.table_keys(searched name[]) RETURNS bigint[] LANGUAGE plpgsql
SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  tables oid[] := nullif(current_setting('accede.tables', true), '');
  are_tables boolean;
BEGIN
  -- DDL may have changed a name or dropped a foreign key since the write.
  IF (accede_capture.counters())[3] <> 0 OR NOT current_setting('track_counts')::boolean
    OR pg_client_encoding() <> 'UTF8' OR accede_capture.is_reset()
  THEN
    RETURN NULL;
  END IF;
  IF concat(current_setting('accede.attempt', true), current_setting('accede.skips', true)) <> '' THEN
    PERFORM accede_capture.record(NULL, NULL);
    IF accede_capture.is_bulk('accede.skip') THEN
      RETURN NULL;
    END IF;
    tables := tables || ARRAY(SELECT DISTINCT id FROM accede_capture.skips());
  END IF;
  IF searched <> '{}' THEN
    SELECT tables || array_agg(oid), bool_and(relkind <> 'v') INTO tables, are_tables FROM pg_catalog.pg_class
    WHERE relname = ANY (searched) AND relkind IN ('r', 'p', 'v') AND oid >= 16384;
    IF are_tables IS NOT TRUE THEN
      RETURN NULL;
    END IF;
  END IF;
  -- Both ends of a foreign key have triggers, which unlike constraints are indexed by either table.
  tables := ARRAY(
    WITH RECURSIVE parts (id) AS (
      SELECT unnest(tables)
      UNION ALL SELECT unnest(ARRAY(SELECT inhrelid FROM pg_catalog.pg_inherits WHERE inhparent = id)) FROM parts)
    SELECT DISTINCT coalesce(pg_partition_root(near), near)
    FROM parts, unnest(id || ARRAY(
      SELECT tgconstrrelid FROM pg_catalog.pg_trigger WHERE tgrelid = id AND tgconstrrelid <> 0)) near);
  -- With more tables, it is faster to check the rows.
  IF cardinality(tables) > 32 THEN
    RETURN NULL;
  END IF;
  RETURN ARRAY(
    SELECT accede_capture.table_key((SELECT nspname FROM pg_catalog.pg_namespace n WHERE n.oid = relnamespace), relname)
    FROM pg_catalog.pg_class WHERE oid = ANY (tables));
END $$;

-- Keeps the server from running the COMMIT that the proxy has already sent.
CREATE OR REPLACE FUNCTION accede_capture.postpone_commit() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  RAISE USING ERRCODE = 'AC001',
    MESSAGE = 'accede: the proxy must check the rows of this write before it commits; the client sees no error';
END $$;

GRANT EXECUTE ON FUNCTION accede_capture.is_bulk, accede_capture.note_table, accede_capture.take_local,
  accede_capture.stop_noting, accede_capture.drop_notes,
  accede_capture.is_reset, accede_capture.table_key, accede_capture.table_keys, accede_capture.postpone_commit TO PUBLIC;
