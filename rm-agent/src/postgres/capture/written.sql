-- These functions find out what a transaction has written, whether or not it was captured.
CREATE OR REPLACE FUNCTION accede_capture.has_triggers(id oid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN 3 = (SELECT count(*) FROM accede_capture.triggers t WHERE t.table_id = has_triggers.id AND t.is_enabled
              AND t.name IN ('accede_capture_insert', 'accede_capture_update', 'accede_capture_delete'));
END $$;

-- Whether an outbox has the triggers that hold a branch's messages back.
CREATE OR REPLACE FUNCTION accede_capture.holds_messages(id oid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN 2 = (SELECT count(*) FROM pg_catalog.pg_trigger t WHERE t.tgrelid = id
              AND t.tgname IN ('accede_outbox_hold', 'accede_outbox_keep') AND t.tgenabled = 'A');
END $$;

-- What a write to a relation means for a branch, in the catalog that this transaction sees.
CREATE OR REPLACE FUNCTION accede_capture.state(id oid) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
  c record;
BEGIN
  IF accede_capture.has_triggers(id) THEN
    RETURN 'captured';
  END IF;
  SELECT relkind, relpersistence, relname, relnamespace INTO c FROM pg_catalog.pg_class WHERE oid = id;
  RETURN CASE
    WHEN NOT FOUND THEN 'unknown'
    WHEN c.relpersistence = 't' OR c.relnamespace = 'pg_toast'::regnamespace THEN 'ignored'
    WHEN c.relkind IN ('i', 'I') THEN CASE
      WHEN accede_capture.is_kept((SELECT indrelid FROM pg_catalog.pg_index WHERE indexrelid = id))
      THEN 'ignored' ELSE 'rowless' END
    WHEN c.relkind NOT IN ('r', 'p', 'f', 'm') THEN 'rowless'
    -- Only the foreign keys of a kept table matter to a branch.
    WHEN accede_capture.is_kept(id) THEN CASE
      WHEN EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = id AND tgisinternal)
      THEN 'kept' ELSE 'ignored' END
    WHEN accede_capture.is_own(id) THEN CASE c.relname WHEN 'accede_outbox' THEN 'outbox' ELSE 'own' END
    WHEN c.relkind = 'f' OR c.relnamespace = 'pg_catalog'::regnamespace THEN 'uncapturable'
    ELSE 'uncaptured' END;
END $$;

-- Names the table under which a relation's rows are recorded, as "oid fingerprint". The fingerprint
-- changes with the table's name, columns, partitions and triggers.
CREATE OR REPLACE FUNCTION accede_capture.identify(id oid) RETURNS text LANGUAGE plpgsql STABLE AS $$
DECLARE
  root oid := coalesce(pg_partition_root(id), id);
BEGIN
  RETURN root || ' ' || (
    SELECT coalesce(sum(xmin::text::bigint), 0) FROM (
      SELECT xmin FROM pg_catalog.pg_class WHERE oid = root
      UNION ALL SELECT xmin FROM pg_catalog.pg_attribute WHERE attrelid = root AND attnum > 0
      UNION ALL SELECT xmin FROM pg_catalog.pg_inherits WHERE inhparent = root
      UNION ALL SELECT unnest(ARRAY[t.xmin, (
          SELECT p.xmin FROM pg_catalog.pg_proc p
          WHERE p.oid = t.tgfoid AND NOT t.tgisinternal AND t.tgname NOT LIKE '%accede_capture_%')])
        FROM pg_catalog.pg_trigger t WHERE t.tgrelid = root) rows);
END $$;

-- Whether this session keeps all others from even reading a table.
CREATE OR REPLACE FUNCTION accede_capture.is_locked(id oid) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  RETURN EXISTS (SELECT FROM pg_lock_status() l
                 WHERE l.pid = pg_backend_pid() AND l.relation = id AND l.mode = 'AccessExclusiveLock');
END $$;

CREATE OR REPLACE FUNCTION accede_capture.rows_written(catalog regclass) RETURNS bigint LANGUAGE sql
RETURN pg_stat_get_xact_tuples_inserted(catalog) + pg_stat_get_xact_tuples_updated(catalog)
  + pg_stat_get_xact_tuples_deleted(catalog);

-- How many catalog rows the session has written lately: of large objects, of functions,
-- and of tables. Such writes release their locks early, or take ones that do not tell them apart.
CREATE OR REPLACE FUNCTION accede_capture.counters() RETURNS bigint[] LANGUAGE sql
RETURN ARRAY[
  accede_capture.rows_written('pg_catalog.pg_largeobject_metadata')
    + accede_capture.rows_written('pg_catalog.pg_largeobject'),
  accede_capture.rows_written('pg_catalog.pg_proc'),
  accede_capture.rows_written('pg_catalog.pg_class') + accede_capture.rows_written('pg_catalog.pg_attribute')
    + accede_capture.rows_written('pg_catalog.pg_depend') + accede_capture.rows_written('pg_catalog.pg_constraint')
    + accede_capture.rows_written('pg_catalog.pg_trigger')];

-- What the transaction may have written, as its own locks and the counters reveal it.
CREATE OR REPLACE FUNCTION accede_capture.written()
RETURNS TABLE (id oid, kind text) LANGUAGE plpgsql AS $$
DECLARE
  counters bigint[];
  earlier bigint[];
  has_altered boolean := false;
  is_for_ddl boolean;
BEGIN
  -- Only a write to a foreign table needs no transaction id.
  IF pg_current_xact_id_if_assigned() IS NULL THEN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_foreign_table) THEN
      RETURN;
    END IF;
  END IF;
  counters := accede_capture.counters();
  earlier := nullif(current_setting('accede.counters', true), '');
  IF counters IS DISTINCT FROM earlier OR NOT current_setting('track_counts')::boolean THEN
    has_altered := counters[3] <> coalesce(earlier[3], 0) OR NOT current_setting('track_counts')::boolean;
    id := 'pg_catalog.pg_largeobject_metadata'::regclass;
    kind := CASE
      WHEN counters[1] <> earlier[1] THEN 'large object'
      WHEN counters[2] <> earlier[2] THEN 'definition'
      WHEN NOT current_setting('track_counts')::boolean
        AND EXISTS (SELECT FROM pg_catalog.pg_largeobject_metadata) THEN 'uncounted' END;
    IF kind IS NOT NULL THEN
      RETURN NEXT;
    END IF;
  END IF;
  FOR id, is_for_ddl IN
    SELECT l.relation, l.mode <> 'RowExclusiveLock' FROM pg_lock_status() l
    WHERE l.pid = pg_backend_pid() AND l.locktype = 'relation'
      AND (l.mode IN ('RowExclusiveLock', 'AccessExclusiveLock') OR has_altered AND l.mode LIKE 'Share%')
  LOOP
    -- Most locks are those of indexes.
    CONTINUE WHEN NOT is_for_ddl AND pg_index_has_property(id, 'clusterable') IS NOT NULL;
    -- Reading a large object takes this lock too.
    CONTINUE WHEN id = 'pg_catalog.pg_largeobject'::regclass AND earlier IS NOT NULL;
    kind := accede_capture.state(id);
    CONTINUE WHEN kind = 'ignored' OR kind = 'rowless' AND NOT is_for_ddl;
    kind := CASE
      WHEN kind = 'unknown' AND has_altered THEN 'dropped'
      WHEN NOT is_for_ddl THEN kind
      WHEN has_altered AND kind <> 'kept' THEN 'altered'
      ELSE 'locked' END;
    RETURN NEXT;
  END LOOP;
END $$;

-- Whether the session's statistics prove that every row which a rollback must restore was captured. They
-- also count DDL, as writes to the catalog, and the session's last few transactions, so false proves
-- nothing. home is the schema of undo_log.
CREATE OR REPLACE FUNCTION accede_capture.is_all_captured(home regnamespace) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  tables oid[];
  id oid;
  state text;
BEGIN
  -- An old snapshot hides new tables. A large catalog usually takes longer to scan than the locks.
  IF NOT current_setting('track_counts')::boolean OR current_setting('transaction_isolation') NOT LIKE 'read %'
    OR pg_relation_size('pg_catalog.pg_class') > 256 * 1024
  THEN
    RETURN false;
  END IF;
  -- A superuser's function may switch the statistics off while it runs.
  IF EXISTS (SELECT FROM pg_catalog.pg_proc WHERE oid >= 16384 AND proconfig::text LIKE '%track_counts=%') THEN
    RETURN false;
  END IF;
  -- Only the heap, which is access method 2, is sure to count its writes. Foreign tables count none.
  tables := ARRAY(
    SELECT c.oid FROM pg_catalog.pg_class c
    WHERE c.relkind IN ('r', 'm', 'f') AND (c.relam <> 2 OR accede_capture.rows_written(c.oid) > 0)
      AND (c.relname, c.relnamespace) <> ('undo_log', home));
  IF cardinality(tables) > 16 THEN
    RETURN false;
  END IF;
  FOREACH id IN ARRAY tables LOOP
    state := accede_capture.state(id);
    IF NOT (state IN ('captured', 'ignored', 'own') OR state = 'outbox' AND accede_capture.holds_messages(id)) THEN
      RETURN false;
    END IF;
  END LOOP;
  RETURN true;
END $$;

GRANT EXECUTE ON FUNCTION accede_capture.has_triggers, accede_capture.state, accede_capture.identify,
  accede_capture.is_locked, accede_capture.rows_written, accede_capture.counters, accede_capture.written,
  accede_capture.holds_messages, accede_capture.is_all_captured TO PUBLIC;
