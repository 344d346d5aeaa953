-- The capture in version 3, from the release 76c53d08, without its comments.
CREATE SCHEMA IF NOT EXISTS accede_capture;
GRANT USAGE ON SCHEMA accede_capture TO PUBLIC;

CREATE OR REPLACE VIEW accede_capture.triggers AS
SELECT t.oid AS id, t.tgrelid AS table_id, t.tgname AS name, t.tgenabled = 'A' AS is_enabled,
  t.tgparentid <> 0 AS is_inherited
FROM pg_catalog.pg_trigger t
WHERE t.tgqual IS NOT NULL AND CASE
  WHEN t.tgname IN ('accede_capture_insert', 'accede_capture_update', 'accede_capture_delete', 'accede_capture_kept')
    THEN t.tgfoid = 'pg_catalog.suppress_redundant_updates_trigger'::regproc
  WHEN t.tgname = 'zz_accede_capture_attempt' THEN t.tgfoid::regprocedure::text LIKE '%accede\_capture_record()' END;
GRANT SELECT ON accede_capture.triggers TO PUBLIC;

CREATE TABLE IF NOT EXISTS accede_capture.kept (name regclass PRIMARY KEY);
GRANT SELECT ON accede_capture.kept TO PUBLIC;

CREATE OR REPLACE FUNCTION accede_capture.is_kept(id oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  root oid := coalesce(pg_partition_root(id), id);
BEGIN
  RETURN EXISTS (SELECT FROM accede_capture.kept k WHERE k.name::oid = root)
    OR EXISTS (SELECT FROM accede_capture.triggers t WHERE t.table_id = root AND t.name = 'accede_capture_kept');
END $$;

CREATE OR REPLACE FUNCTION accede_capture.is_own(id oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  IF id::regclass::text NOT LIKE ALL ('{%accede_%, %undo_log%}') THEN
    RETURN false;
  END IF;
  RETURN EXISTS (SELECT FROM accede_capture.own o WHERE o.id = is_own.id AND NOT o.is_undone);
END $$;

CREATE OR REPLACE FUNCTION accede_capture.recorder(name regclass) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN (
    SELECT CASE WHEN (p.oid IS NOT NULL OR has_schema_privilege(c.relnamespace, 'CREATE'))
      AND NOT EXISTS (
        SELECT FROM pg_catalog.pg_proc w WHERE w.proname = 'accede_capture_record' AND w.pronamespace = c.relnamespace
          AND NOT (pg_has_role(w.proowner, c.relowner, 'MEMBER') AND w.prosrc LIKE '%accede_capture.record(%'))
      THEN format('%s.accede_capture_record', c.relnamespace::regnamespace)
      ELSE 'accede_capture.record' END
    FROM pg_catalog.pg_class c
    LEFT JOIN pg_catalog.pg_proc p ON p.proname = 'accede_capture_record' AND p.pronamespace = c.relnamespace
      AND oidvectortypes(p.proargtypes) = 'regclass, bytea, bytea'
    WHERE c.oid = name);
END $$;

GRANT EXECUTE ON FUNCTION accede_capture.is_kept(oid), accede_capture.is_own(oid), accede_capture.recorder
  TO PUBLIC;

CREATE OR REPLACE FUNCTION accede_capture.claim(name regclass, trigger_name text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  taken regclass;
BEGIN
  SELECT t.tgrelid INTO taken FROM pg_catalog.pg_trigger t
  WHERE t.tgrelid IN (SELECT name UNION SELECT relid FROM pg_partition_tree(name))
    AND t.tgname = trigger_name AND NOT EXISTS (SELECT FROM accede_capture.triggers o WHERE o.id = t.oid);
  IF FOUND THEN
    RAISE duplicate_object USING MESSAGE = format(
      'the capture needs the name of the trigger %I on %s; rename that trigger', trigger_name, taken);
  END IF;
END $$;

CREATE OR REPLACE FUNCTION accede_capture.pin_formats() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  recorder regprocedure;
BEGIN
  FOR recorder IN
    SELECT oid FROM pg_catalog.pg_proc
    WHERE proname IN ('record', 'accede_capture_record') AND prosrc LIKE '%accede_capture.record(TG_RELID%'
      AND proconfig IS NULL AND pg_has_role(proowner, 'USAGE') AND has_schema_privilege(pronamespace, 'USAGE')
  LOOP
    EXECUTE format('ALTER FUNCTION %s SET DateStyle = ISO SET IntervalStyle = iso_8601 SET extra_float_digits = 1', recorder);
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION accede_capture.install(name regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  recorder text := accede_capture.recorder(name);
  event text;
  images text;
BEGIN
  IF to_regprocedure(recorder || '(regclass, bytea, bytea)') IS NULL THEN
    EXECUTE format($sql$
      CREATE FUNCTION %1$s(regclass, bytea, bytea) RETURNS boolean LANGUAGE plpgsql
      AS 'BEGIN RETURN accede_capture.record($1, $2, $3); END';
      CREATE FUNCTION %1$s() RETURNS trigger LANGUAGE plpgsql
      AS 'BEGIN PERFORM accede_capture.record(TG_RELID, NEW::text); RETURN NEW; END';
      GRANT EXECUTE ON FUNCTION %1$s(regclass, bytea, bytea), %1$s() TO PUBLIC $sql$, recorder);
    PERFORM accede_capture.pin_formats();
  END IF;
  PERFORM accede_capture.claim(name, 'zz_accede_capture_attempt');
  EXECUTE format($sql$
    CREATE OR REPLACE TRIGGER zz_accede_capture_attempt BEFORE INSERT ON %s FOR EACH ROW
    WHEN (current_setting('accede.started', true) NOT IN ('', 'library')) EXECUTE FUNCTION %s() $sql$, name, recorder);
  FOR event, images IN VALUES
    ('insert', 'NULL, record_send(NEW.*)'),
    ('update', 'record_send(OLD.*), record_send(NEW.*)'),
    ('delete', 'record_send(OLD.*), NULL')
  LOOP
    PERFORM accede_capture.claim(name, 'accede_capture_' || event);
    EXECUTE format($sql$
      CREATE OR REPLACE TRIGGER accede_capture_%2$s AFTER %2$s ON %1$s FOR EACH ROW
      WHEN ((current_setting('accede.xid', true) <> '' OR current_setting('accede.started', true) <> '')
            AND %4$s(%1$L::regclass, %3$s))
      EXECUTE FUNCTION suppress_redundant_updates_trigger();
      ALTER TABLE %1$s ENABLE ALWAYS TRIGGER accede_capture_%2$s $sql$, name, event, images, recorder);
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION accede_capture.uninstall(name regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  trigger_name text;
BEGIN
  FOR trigger_name IN SELECT t.name FROM accede_capture.triggers t WHERE t.table_id = uninstall.name LOOP
    EXECUTE format('DROP TRIGGER %I ON %s', trigger_name, name);
  END LOOP;
END $$;

CREATE OR REPLACE FUNCTION accede_capture.mark(name regclass) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM accede_capture.uninstall(name);
  PERFORM accede_capture.claim(name, 'accede_capture_kept');
  EXECUTE format('CREATE TRIGGER accede_capture_kept AFTER TRUNCATE ON %s WHEN (false)
    EXECUTE FUNCTION suppress_redundant_updates_trigger()', name);
END $$;

CREATE OR REPLACE FUNCTION accede_capture.unmark() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
  marked regclass;
BEGIN
  FOR marked IN SELECT t.table_id FROM accede_capture.triggers t
                WHERE t.name = 'accede_capture_kept' AND (TG_OP = 'TRUNCATE' OR t.table_id = OLD.name)
  LOOP
    EXECUTE format('DROP TRIGGER accede_capture_kept ON %s', marked);
  END LOOP;
  RETURN NULL;
END $$;

DO $$ BEGIN
  IF NOT EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = 'accede_capture.kept'::regclass) THEN
    CREATE TRIGGER unmark AFTER DELETE ON accede_capture.kept
      FOR EACH ROW EXECUTE FUNCTION accede_capture.unmark();
    CREATE TRIGGER unmark_all AFTER TRUNCATE ON accede_capture.kept
      EXECUTE FUNCTION accede_capture.unmark();
  END IF;
END $$;

CREATE OR REPLACE FUNCTION accede_capture.keep(names text[]) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  given text;
  found_table regclass;
  key record;
BEGIN
  DELETE FROM accede_capture.kept k WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_class c WHERE c.oid = k.name);
  INSERT INTO accede_capture.kept
  SELECT t.table_id FROM accede_capture.triggers t WHERE t.name = 'accede_capture_kept' ON CONFLICT DO NOTHING;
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
    IF EXISTS (SELECT FROM accede_capture.triggers t
               WHERE t.table_id = found_table AND t.name <> 'accede_capture_kept') THEN
      PERFORM accede_capture.mark(found_table);
    END IF;
  END LOOP;
  FOR key IN
    SELECT k.conname, k.conrelid::regclass AS child, k.confrelid::regclass AS parent
    FROM pg_catalog.pg_constraint k
    WHERE k.contype = 'f' AND k.conparentid = 0
      AND NOT (k.confdeltype IN ('a', 'r') AND k.confupdtype IN ('a', 'r'))
      AND k.conrelid IN (SELECT name FROM accede_capture.kept)
      AND NOT accede_capture.is_kept(k.confrelid)
  LOOP
    RAISE feature_not_supported USING MESSAGE = format(
      'cannot keep %s: its foreign key %I changes its rows along with those of %s, and a rollback '
      'would not restore them; drop the foreign key, or do not keep the table',
      key.child, key.conname, key.parent);
  END LOOP;
END $$;
CREATE OR REPLACE VIEW accede_capture.own AS
SELECT c.oid AS id, c.relname AS name, c.relname IN ('accede_inbox', 'accede_answer') AS is_undone
FROM pg_catalog.pg_class c
JOIN (VALUES
  ('undo_log', '{xid bigint, rollback_info bytea}'::text[]),
  ('accede_meta', '{database_id uuid, cluster_id uuid}'),
  ('accede_fence', '{xid bigint, branch_id integer}'),
  ('accede_outbox', '{message_id uuid, xid bigint, body bytea}'),
  ('accede_relay', '{only_row boolean, owner uuid}'),
  ('accede_inbox', '{message_id uuid}'),
  ('accede_unsettled', '{messages bytea}'),
  ('accede_reader', '{owner uuid}'),
  ('accede_parked', '{key_id uuid, delivery bytea}'),
  ('accede_dropped', '{dropped_by text}'),
  ('accede_answer', '{message_id uuid, answer bytea}'),
  ('accede_lease', '{token bigint, owner uuid}'),
  ('accede_sequence', '{taken bigint}'),
  ('accede_position', '{offsets text}'),
  ('accede_checkpoint', '{taken_by bigint, next_id bigint}')
) own (name, columns) ON c.relname = own.name::name
WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't'
  AND own.columns <@ ARRAY(SELECT a.attname || ' ' || pg_catalog.format_type(a.atttypid, NULL)
                           FROM pg_catalog.pg_attribute a WHERE a.attrelid = c.oid AND a.attnum > 0)
  AND EXISTS (SELECT FROM pg_catalog.pg_class m JOIN pg_catalog.pg_attribute a ON a.attrelid = m.oid
              WHERE m.relname = 'accede_meta' AND m.relnamespace = c.relnamespace
                AND a.attname = 'database_id')
UNION ALL
SELECT c.oid, c.relname, false FROM pg_catalog.pg_class c
WHERE c.relkind = 'r' AND c.relname IN ('accede_log', 'accede_log_snapshot', 'accede_log_instance')
  AND EXISTS (SELECT FROM pg_catalog.pg_class l JOIN pg_catalog.pg_attribute a ON a.attrelid = l.oid
              WHERE l.relname = 'accede_log' AND l.relnamespace = c.relnamespace AND a.attname = 'chain')
; GRANT SELECT ON accede_capture.own TO PUBLIC;
CREATE OR REPLACE FUNCTION accede_capture.branch() RETURNS text LANGUAGE sql STABLE
RETURN nullif(nullif(current_setting('accede.xid', true), ''), 'required');

DROP FUNCTION IF EXISTS accede_capture.note CASCADE;

CREATE OR REPLACE FUNCTION accede_capture.guard() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  RAISE feature_not_supported USING
    MESSAGE = CASE current_setting('accede.xid', true)
      WHEN 'local' THEN 'accede: an ordinary write cannot wait for undecided rows on this connection; '
      ELSE 'accede: a write in a global transaction cannot commit without its undo record; ' END
      || 'connect to accede proxy instead of the database',
    HINT = 'If you do, send SET accede.xid as a statement of its own.';
END $$;

CREATE OR REPLACE FUNCTION accede_capture.append(series text, note text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  n integer := nullif(current_setting(series || 's', true), '');
  chunk text;
BEGIN
  IF n = 512 AND accede_capture.is_bulk(series) THEN
    RETURN false;
  ELSIF n IS NOT NULL THEN
    chunk := current_setting(series || n);
  END IF;
  IF n IS NULL OR octet_length(chunk) > 1024 * n THEN
    IF (n >= 128 OR octet_length(chunk) > 1 << 23) AND current_setting('accede.started', true) = 'local' THEN
      RETURN set_config(series || 's', '512', true) IS NULL;
    ELSIF n >= 512 OR octet_length(chunk) > 1 << 27 THEN
      RAISE program_limit_exceeded USING
        MESSAGE = 'accede: the captured rows of this branch are too large',
        HINT = 'Change fewer rows in one local transaction, or use XA mode.';
    END IF;
    n := set_config(series || 's', (coalesce(n, 0) + 1)::text, true);
    chunk := '';
  END IF;
  RETURN set_config(series || n, chunk || note, true) IS NULL;
END $$;

CREATE OR REPLACE FUNCTION accede_capture.record(home regclass, old_row bytea, new_row bytea)
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  xid text := current_setting('accede.xid', true);
  chunks text := coalesce(current_setting('accede.chunks', true), '');
  note text := concat(home::oid, ',', encode(old_row, 'hex'), ',', encode(new_row, 'hex'), ';');
  unused text;
BEGIN
  IF current_setting('accede.started', true) NOT IN ('', xid) THEN
    IF xid <> '' OR current_setting('accede.started') <> 'local' THEN
      RAISE feature_not_supported USING
        MESSAGE = format('accede: a write to %s after accede.xid was changed inside the branch', home),
        HINT = 'Remove SET accede.xid and set_config from the local transaction and its functions.';
    END IF;
    PERFORM accede_capture.note_table(home);
  ELSIF chunks <> '' OR xid = 'library' THEN
    NULL;
  ELSIF xid = 'required' THEN
    RAISE feature_not_supported USING
      MESSAGE = format('accede: a write to %s outside a global transaction, which this connection requires', home),
      HINT = 'Check that the XID reaches this code. For an ordinary write, use your package''s `local`, '
        'or run SET LOCAL accede.xid = '''' first.';
  ELSIF xid = 'closed' THEN
    RAISE feature_not_supported USING
      MESSAGE = format('accede: a write to %s after its request has responded or its global transaction has ended', home),
      HINT = 'Finish the write before that, or move it into an after-commit hook or your package''s `local`.';
  ELSIF current_setting('accede.collected', true) = 'on' THEN
    RAISE feature_not_supported USING
      MESSAGE = format('accede: the query of a cursor WITH HOLD writes to %s during the commit, which cannot be undone', home),
      HINT = 'Fetch all its rows before the commit, or declare it without HOLD.';
  ELSE
    EXECUTE 'DECLARE accede_guard CURSOR WITH HOLD FOR SELECT accede_capture.guard()';
  END IF;
  IF pg_client_encoding() <> 'UTF8' THEN
    unused := set_config('accede.encoding', pg_client_encoding(), true);
  END IF;
  IF old_row IS NULL THEN
    unused := set_config('accede.attempt', '', true);
  END IF;
  unused := accede_capture.append('accede.chunk', note);
  IF chunks IN ('', '1', '2', '3') AND xid NOT IN ('', 'library') THEN
    IF current_setting('accede.started', true) = xid AND current_setting('accede.chunks') <> '4'
      AND octet_length(note) <= 16384
      AND current_setting('log_min_messages') NOT LIKE ALL ('{info, debug%}')
    THEN
      RAISE INFO USING MESSAGE = 'accede: change', ERRCODE = 'AC000', DETAIL = note;
    ELSIF chunks = '' OR current_setting('accede.started', true) = xid THEN
      RAISE INFO USING MESSAGE = 'accede: change', ERRCODE = 'AC000';
    END IF;
  END IF;
  RETURN false;
END $$;

CREATE OR REPLACE FUNCTION accede_capture.record(home regclass, new_row text) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  last text := current_setting('accede.attempt', true);
BEGIN
  IF last <> '' THEN
    last := accede_capture.append('accede.skip', encode(convert_to(last, getdatabaseencoding()), 'hex') || ';');
  END IF;
  last := set_config('accede.attempt', coalesce(home::oid || ',' || new_row, ''), true);
END $$;

CREATE OR REPLACE FUNCTION accede_capture.record() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  PERFORM accede_capture.record(TG_RELID, NEW::text);
  RETURN NEW;
END $$;

DO $$ BEGIN PERFORM accede_capture.pin_formats(); END $$;

GRANT EXECUTE ON FUNCTION accede_capture.branch, accede_capture.guard,
  accede_capture.append, accede_capture.record(regclass, bytea, bytea), accede_capture.record(regclass, text),
  accede_capture.record() TO PUBLIC;
CREATE OR REPLACE FUNCTION accede_capture.has_triggers(id oid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN 3 = (SELECT count(*) FROM accede_capture.triggers t WHERE t.table_id = has_triggers.id AND t.is_enabled
              AND t.name IN ('accede_capture_insert', 'accede_capture_update', 'accede_capture_delete'));
END $$;

CREATE OR REPLACE FUNCTION accede_capture.holds_messages(id oid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN 2 = (SELECT count(*) FROM pg_catalog.pg_trigger t WHERE t.tgrelid = id
              AND t.tgname IN ('accede_outbox_hold', 'accede_outbox_keep') AND t.tgenabled = 'A');
END $$;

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
    WHEN accede_capture.is_kept(id) THEN CASE
      WHEN EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = id AND tgisinternal)
      THEN 'kept' ELSE 'ignored' END
    WHEN accede_capture.is_own(id) THEN CASE c.relname WHEN 'accede_outbox' THEN 'outbox' ELSE 'own' END
    WHEN c.relkind = 'f' OR c.relnamespace = 'pg_catalog'::regnamespace THEN 'uncapturable'
    ELSE 'uncaptured' END;
END $$;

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

CREATE OR REPLACE FUNCTION accede_capture.is_locked(id oid) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
  RETURN EXISTS (SELECT FROM pg_lock_status() l
                 WHERE l.pid = pg_backend_pid() AND l.relation = id AND l.mode = 'AccessExclusiveLock');
END $$;

CREATE OR REPLACE FUNCTION accede_capture.rows_written(catalog regclass) RETURNS bigint LANGUAGE sql
RETURN pg_stat_get_xact_tuples_inserted(catalog) + pg_stat_get_xact_tuples_updated(catalog)
  + pg_stat_get_xact_tuples_deleted(catalog);

CREATE OR REPLACE FUNCTION accede_capture.counters() RETURNS bigint[] LANGUAGE sql
RETURN ARRAY[
  accede_capture.rows_written('pg_catalog.pg_largeobject_metadata')
    + accede_capture.rows_written('pg_catalog.pg_largeobject'),
  accede_capture.rows_written('pg_catalog.pg_proc'),
  accede_capture.rows_written('pg_catalog.pg_class') + accede_capture.rows_written('pg_catalog.pg_attribute')
    + accede_capture.rows_written('pg_catalog.pg_depend') + accede_capture.rows_written('pg_catalog.pg_constraint')
    + accede_capture.rows_written('pg_catalog.pg_trigger')];

CREATE OR REPLACE FUNCTION accede_capture.written()
RETURNS TABLE (id oid, kind text) LANGUAGE plpgsql AS $$
DECLARE
  counters bigint[];
  earlier bigint[];
  has_altered boolean := false;
  is_for_ddl boolean;
BEGIN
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
    CONTINUE WHEN NOT is_for_ddl AND pg_index_has_property(id, 'clusterable') IS NOT NULL;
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

CREATE OR REPLACE FUNCTION accede_capture.is_all_captured(home regnamespace) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  tables oid[];
  id oid;
  state text;
BEGIN
  IF NOT current_setting('track_counts')::boolean OR current_setting('transaction_isolation') NOT LIKE 'read %'
    OR pg_relation_size('pg_catalog.pg_class') > 256 * 1024
  THEN
    RETURN false;
  END IF;
  IF EXISTS (SELECT FROM pg_catalog.pg_proc WHERE oid >= 16384 AND proconfig::text LIKE '%track_counts=%') THEN
    RETURN false;
  END IF;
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

CREATE OR REPLACE FUNCTION accede_capture.skips() RETURNS TABLE (id oid, content text) LANGUAGE sql STABLE AS $$
  SELECT split_part(note, ',', 1)::oid, substr(note, strpos(note, ',') + 1)
  FROM generate_series(1, nullif(current_setting('accede.skips', true), '')::integer) n,
    string_to_table(rtrim(current_setting('accede.skip' || n), ';'), ';') hex,
    convert_from(decode(hex, 'hex'), getdatabaseencoding()) note
$$;

CREATE OR REPLACE FUNCTION accede_capture.skipped() RETURNS TABLE (kind text, content text) LANGUAGE plpgsql
SET client_encoding = 'UTF8' SET array_nulls = on AS $$
DECLARE
  batch record;
  root oid;
  row_type oid;
  is_visible boolean;
  columns text;
BEGIN
  PERFORM accede_capture.record(NULL, NULL);
  IF accede_capture.is_bulk('accede.skip') THEN
    RETURN;
  END IF;
  FOR batch IN SELECT s.id, array_agg(s.content) AS rows FROM accede_capture.skips() s GROUP BY 1 LOOP
    kind := 'table';
    content := accede_capture.identify(batch.id);
    RETURN NEXT;
    IF accede_capture.is_locked(batch.id) THEN
      kind := 'locked';
      RETURN NEXT;
    END IF;
    root := split_part(content, ' ', 1);
    SELECT c.reltype, has_schema_privilege(c.relnamespace, 'USAGE') INTO row_type, is_visible
    FROM pg_catalog.pg_class c WHERE c.oid = batch.id;
    IF root = batch.id AND NOT (is_visible AND EXISTS (
      SELECT FROM pg_catalog.pg_attribute a WHERE a.attrelid = root AND a.attgenerated <> ''))
    THEN
      RETURN QUERY SELECT 'skipped',
        string_agg(root || ',,' || encode(record_send(record_in(r::cstring, row_type, -1)), 'hex') || ';', '')
      FROM unnest(batch.rows) r;
      CONTINUE;
    END IF;
    CONTINUE WHEN NOT is_visible;
    SELECT string_agg(CASE a.attgenerated WHEN '' THEN quote_ident(a.attname)
        ELSE format('(%s)::%s', pg_get_expr(d.adbin, d.adrelid), format_type(a.atttypid, a.atttypmod)) END,
      ', ' ORDER BY a.attnum) INTO columns
    FROM pg_catalog.pg_attribute a LEFT JOIN pg_catalog.pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
    WHERE a.attrelid = root AND a.attnum > 0 AND NOT a.attisdropped;
    RETURN QUERY EXECUTE format(
      $sql$ SELECT 'skipped', string_agg(%L || encode(record_send(ROW(%s)), 'hex') || ';', '')
            FROM unnest($1::%s[]) $sql$, root || ',,', columns, format_type(row_type, NULL)) USING batch.rows;
  END LOOP;
  columns := set_config('accede.skips', '', true);
END $$;

CREATE OR REPLACE FUNCTION accede_capture.notes() RETURNS TABLE (kind text, content text) LANGUAGE plpgsql AS $$
BEGIN
  IF concat(current_setting('accede.attempt', true), current_setting('accede.skips', true)) <> '' THEN
    RETURN QUERY SELECT * FROM accede_capture.skipped();
  END IF;
  kind := 'images';
  FOR n IN 1 .. coalesce(nullif(current_setting('accede.chunks', true), ''), '0')::integer LOOP
    content := current_setting('accede.chunk' || n);
    RETURN NEXT;
  END LOOP;
END $$;

DROP FUNCTION IF EXISTS accede_capture.take(boolean);
DROP FUNCTION IF EXISTS accede_capture.take(text, boolean);
CREATE OR REPLACE FUNCTION accede_capture.take(branch text, publishes boolean, has_started boolean DEFAULT false)
RETURNS TABLE (kind text, content text) LANGUAGE plpgsql AS $$
DECLARE
  written record;
BEGIN
  FOR written IN SELECT * FROM accede_capture.written() LOOP
    kind := CASE
      WHEN written.kind IN ('kept', 'locked') THEN written.kind
      WHEN accede_capture.branch() IS DISTINCT FROM branch
        OR has_started AND current_setting('accede.started', true) IS DISTINCT FROM branch THEN 'off'
      WHEN pg_client_encoding() <> 'UTF8' OR current_setting('accede.encoding', true) <> '' THEN 'encoding'
      ELSE written.kind END;
    IF kind = 'outbox' AND has_started AND branch <> 'library' THEN
      CONTINUE WHEN accede_capture.holds_messages(written.id);
    END IF;
    CONTINUE WHEN kind = 'own' OR kind = 'outbox' AND publishes OR kind IN ('captured', 'kept', 'locked') AND NOT has_started;
    IF NOT has_started OR kind NOT IN ('captured', 'kept', 'locked', 'unknown', 'dropped') THEN
      content := written.id::regclass;
    ELSE
      content := accede_capture.identify(written.id);
      IF kind IN ('captured', 'kept') AND current_setting('transaction_isolation') NOT LIKE 'read %' OR kind = 'unknown' THEN
        content := written.id || ' ' || content;
        kind := 'unsure';
      ELSIF kind = 'captured' THEN
        kind := 'table';
      END IF;
    END IF;
    RETURN NEXT;
  END LOOP;
  RETURN QUERY SELECT * FROM accede_capture.notes();
END $$;

CREATE OR REPLACE FUNCTION accede_capture.start(xid text, lock_timeout_ms integer, is_late boolean)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  earlier text := CASE current_setting('accede.started', true) WHEN 'local' THEN 'local' ELSE accede_capture.branch() END;
  unused text;
BEGIN
  IF earlier IS DISTINCT FROM xid OR NOT is_late AND current_setting('accede.started', true) IS DISTINCT FROM xid THEN
    IF is_late AND (earlier, xid) IS DISTINCT FROM (NULL, 'local') AND pg_current_xact_id_if_assigned() IS NOT NULL THEN
      IF EXISTS (SELECT FROM accede_capture.written() WHERE kind NOT IN ('kept', 'locked')) THEN
        RAISE feature_not_supported USING
          MESSAGE = format('accede: this local transaction has written %s, so it cannot continue %s; '
            'begin and commit it inside the global transaction',
            coalesce('in global transaction ' || nullif(earlier, 'local'), 'outside a global transaction'),
            CASE xid WHEN 'closed' THEN 'after its request has responded or its global transaction has ended'
              ELSE coalesce('in global transaction ' || nullif(xid, 'local'), 'outside of it') END);
      END IF;
    END IF;
    unused := concat(set_config('accede.xid', CASE xid WHEN 'local' THEN '' ELSE xid END, true),
      set_config('accede.started', xid, true), set_config('accede.counters', accede_capture.counters()::text, true));
  END IF;
  IF current_setting('lock_timeout')::interval NOT BETWEEN '1 ms' AND lock_timeout_ms * interval '1 ms'
    AND lock_timeout_ms IS NOT NULL AND xid IS DISTINCT FROM 'local'
  THEN
    unused := set_config('lock_timeout', lock_timeout_ms::text, true);
  END IF;
  RETURN pg_current_snapshot();
END $$;

CREATE OR REPLACE FUNCTION accede_capture.join(xid text, lock_timeout_ms integer)
RETURNS integer LANGUAGE plpgsql AS $$
BEGIN
  PERFORM accede_capture.start(xid, lock_timeout_ms, true), set_config('accede.started', '', true);
  RETURN pg_backend_pid();
END $$;

DROP FUNCTION IF EXISTS accede_capture.collect(text, boolean);
CREATE OR REPLACE FUNCTION accede_capture.collect(xid text, has_changes boolean, has_started boolean DEFAULT false)
RETURNS TABLE (kind text, content text) LANGUAGE plpgsql AS $$
BEGIN
  IF current_setting('accede.started', true) NOT IN ('', 'local', current_setting('accede.xid', true)) THEN
    RAISE feature_not_supported USING
      MESSAGE = 'accede: accede.xid was changed inside a global transaction, which the proxy does not follow',
      HINT = 'Send SET accede.xid as a statement of its own.';
  END IF;
  IF pg_current_xact_id_if_assigned() IS NOT NULL THEN
    SET CONSTRAINTS ALL IMMEDIATE;
  END IF;
  FOR kind, content IN
    SELECT * FROM accede_capture.take(xid, false, has_started) WHERE (SELECT xid <> 'local')
    UNION ALL SELECT * FROM accede_capture.take_local() WHERE (SELECT xid = 'local')
  LOOP
    IF NOT has_changes AND kind NOT IN ('table', 'kept', 'locked') THEN
      RAISE USING ERRCODE = 'AC001', TABLE = left(content, 200), MESSAGE = kind;
    END IF;
    RETURN NEXT;
  END LOOP;
  content := set_config('accede.collected', 'on', true);
END $$;

CREATE OR REPLACE FUNCTION accede_capture.collect_known(xid text, images text, tables text[], home regnamespace)
RETURNS TABLE (kind text, content text) LANGUAGE plpgsql AS $$
DECLARE
  is_known boolean;
BEGIN
  SET CONSTRAINTS ALL IMMEDIATE;
  is_known := current_setting('accede.xid', true) = xid AND current_setting('accede.started', true) = xid
    AND pg_client_encoding() = 'UTF8' AND concat(current_setting('accede.encoding', true),
      current_setting('accede.attempt', true), current_setting('accede.skips', true)) = ''
    AND accede_capture.is_all_captured(home);
  FOREACH content IN ARRAY tables LOOP
    is_known := is_known AND content = accede_capture.identify(split_part(content, ' ', 1)::oid);
  END LOOP;
  IF is_known THEN
    SELECT string_agg(n.content, '') = images INTO is_known FROM accede_capture.notes() n;
  END IF;
  IF is_known THEN
    kind := 'table';
    FOREACH content IN ARRAY tables LOOP
      RETURN NEXT;
    END LOOP;
    kind := 'images';
    content := images;
    RETURN NEXT;
    content := set_config('accede.collected', 'on', true);
  ELSE
    RETURN QUERY SELECT * FROM accede_capture.collect(xid, true, true);
  END IF;
END $$;

CREATE OR REPLACE FUNCTION accede_capture.release() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  guard refcursor := 'accede_guard';
  unused text := set_config('accede.chunks', '', true);
BEGIN
  CLOSE guard;
EXCEPTION WHEN invalid_cursor_name THEN
  NULL;
END $$;

GRANT EXECUTE ON FUNCTION accede_capture.skipped, accede_capture.notes, accede_capture.take, accede_capture.start,
  accede_capture.join, accede_capture.collect, accede_capture.collect_known, accede_capture.skips,
  accede_capture.release TO PUBLIC;

CREATE OR REPLACE FUNCTION accede_capture.is_bulk(series text) RETURNS boolean LANGUAGE sql STABLE
RETURN current_setting(series || 's', true) = '512' AND current_setting('accede.started', true) = 'local';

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

CREATE OR REPLACE FUNCTION accede_capture.take_local() RETURNS TABLE (kind text, content text) LANGUAGE plpgsql AS $$
DECLARE
  tables oid[] := nullif(current_setting('accede.tables', true), '');
  locked oid[];
BEGIN
  IF tables IS NOT NULL THEN
    locked := ARRAY(SELECT l.relation FROM pg_lock_status() l
                    WHERE l.pid = pg_backend_pid() AND l.locktype = 'relation' AND l.mode = 'AccessExclusiveLock');
  END IF;
  IF locked <> '{}' THEN
    IF EXISTS (SELECT FROM accede_capture.own o WHERE o.name = 'undo_log' AND o.id = ANY (locked)) THEN
      RETURN;
    END IF;
  END IF;
  IF accede_capture.is_bulk('accede.chunk') OR accede_capture.is_bulk('accede.skip') OR locked && tables
    OR current_setting('accede.encoding', true) <> '' OR accede_capture.is_reset()
  THEN
    RETURN QUERY SELECT 'bulk', '';
  ELSE
    RETURN QUERY SELECT 'table', accede_capture.identify(id) FROM unnest(tables) id;
    RETURN QUERY SELECT * FROM accede_capture.notes();
  END IF;
END $$;

CREATE OR REPLACE FUNCTION accede_capture.table_key(schema_name text, table_name text) RETURNS bigint
LANGUAGE plpgsql STABLE AS $$
DECLARE
  home bytea := convert_to(schema_name, 'UTF8');
  name bytea := convert_to(table_name, 'UTF8');
  key bytea := decode('01', 'hex') || int4send(length(home)) || home || int4send(length(name)) || name || int4send(0);
  mask CONSTANT bigint := 4294967295;
  a bigint := x'6c62272e'::bigint;
  b bigint := x'07bb0142'::bigint;
  c bigint := x'62b82175'::bigint;
  d bigint := x'6295c58d'::bigint;
BEGIN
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

CREATE OR REPLACE FUNCTION accede_capture.table_keys(searched name[]) RETURNS bigint[] LANGUAGE plpgsql
SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  tables oid[] := nullif(current_setting('accede.tables', true), '');
  are_tables boolean;
BEGIN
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
  tables := ARRAY(
    WITH RECURSIVE parts (id) AS (
      SELECT unnest(tables)
      UNION ALL SELECT unnest(ARRAY(SELECT inhrelid FROM pg_catalog.pg_inherits WHERE inhparent = id)) FROM parts)
    SELECT DISTINCT coalesce(pg_partition_root(near), near)
    FROM parts, unnest(id || ARRAY(
      SELECT tgconstrrelid FROM pg_catalog.pg_trigger WHERE tgrelid = id AND tgconstrrelid <> 0)) near);
  IF cardinality(tables) > 32 THEN
    RETURN NULL;
  END IF;
  RETURN ARRAY(
    SELECT accede_capture.table_key((SELECT nspname FROM pg_catalog.pg_namespace n WHERE n.oid = relnamespace), relname)
    FROM pg_catalog.pg_class WHERE oid = ANY (tables));
END $$;

CREATE OR REPLACE FUNCTION accede_capture.postpone_commit() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  RAISE USING ERRCODE = 'AC001',
    MESSAGE = 'accede: the proxy must check the rows of this write before it commits; the client sees no error';
END $$;

GRANT EXECUTE ON FUNCTION accede_capture.is_bulk, accede_capture.note_table, accede_capture.take_local,
  accede_capture.is_reset, accede_capture.table_key, accede_capture.table_keys, accede_capture.postpone_commit TO PUBLIC;
CREATE OR REPLACE VIEW accede_capture.tables AS
SELECT c.oid::regclass AS name, s.state, CASE
  WHEN NOT pg_has_role(c.relowner, 'USAGE') THEN NULL
  WHEN s.state = 'missing' THEN 'install'
  WHEN NOT has_schema_privilege(n.oid, 'USAGE') THEN NULL
  WHEN s.state = 'kept' AND NOT EXISTS (
    SELECT FROM accede_capture.triggers t WHERE t.table_id = c.oid AND t.name = 'accede_capture_kept') THEN 'mark'
  WHEN s.state = 'captured' AND accede_capture.recorder(c.oid) <> 'accede_capture.record' AND EXISTS (
    SELECT FROM accede_capture.triggers t
    JOIN pg_catalog.pg_depend d ON d.classid = 'pg_catalog.pg_trigger'::regclass AND d.objid = t.id
    JOIN pg_catalog.pg_proc p ON d.refclassid = 'pg_catalog.pg_proc'::regclass AND p.oid = d.refobjid
    WHERE t.table_id = c.oid AND t.name = 'accede_capture_insert' AND p.pronamespace <> n.oid) THEN 'install'
  END AS needs
FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
CROSS JOIN LATERAL (SELECT CASE
  WHEN accede_capture.is_kept(c.oid) THEN 'kept'
  WHEN NOT EXISTS (
    SELECT FROM (SELECT c.oid UNION SELECT relid FROM pg_partition_tree(c.oid)) p(id)
    WHERE NOT accede_capture.has_triggers(p.id))
    AND EXISTS (SELECT FROM accede_capture.triggers t
                WHERE t.table_id = c.oid AND t.name = 'zz_accede_capture_attempt') THEN 'captured'
  WHEN NOT pg_has_role(c.relowner, 'USAGE') THEN 'not owned'
  ELSE 'missing' END OFFSET 0) s (state)
WHERE c.relkind IN ('r', 'p') AND c.relpersistence <> 't' AND NOT c.relispartition
  AND n.nspname NOT IN ('information_schema', 'accede_capture') AND n.nspname !~ '^(pg_|_timescaledb)'
  AND NOT accede_capture.is_own(c.oid)
  AND NOT EXISTS (SELECT FROM pg_catalog.pg_depend d WHERE d.deptype = 'e'
                  AND d.classid = 'pg_catalog.pg_class'::regclass AND d.objid = c.oid);
GRANT SELECT ON accede_capture.tables TO PUBLIC;

DROP FUNCTION IF EXISTS accede_capture.is_own(name);
SELECT accede_capture.install(name) FROM accede_capture.tables WHERE needs = 'install';
