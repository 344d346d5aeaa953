-- Accede's capture. It records the rows that triggers, functions and views change in a branch of a
-- global transaction, so that a rollback can restore them. Run it as the owner of the tables.
CREATE SCHEMA IF NOT EXISTS accede_capture;
GRANT USAGE ON SCHEMA accede_capture TO PUBLIC;

-- Accede's triggers. An application's trigger may have a similar name, or even the same one.
CREATE OR REPLACE VIEW accede_capture.triggers AS
SELECT t.oid AS id, t.tgrelid AS table_id, t.tgname AS name, t.tgenabled = 'A' AS is_enabled,
  t.tgparentid <> 0 AS is_inherited
FROM pg_catalog.pg_trigger t
WHERE t.tgqual IS NOT NULL AND CASE
  WHEN t.tgname IN ('accede_capture_insert', 'accede_capture_update', 'accede_capture_delete', 'accede_capture_kept',
    'accede_capture_wide', 'accede_capture_truncate')
    THEN t.tgfoid = 'pg_catalog.suppress_redundant_updates_trigger'::regproc
  WHEN t.tgname = 'zz_accede_capture_attempt' THEN t.tgfoid::regprocedure::text LIKE '%accede\_capture_record()' END;
GRANT SELECT ON accede_capture.triggers TO PUBLIC;

-- Tables whose rows stay after a rollback, such as logs. A schema dump has no rows, so each table
-- also gets the trigger accede_capture_kept as a mark. Either of the two counts.
CREATE TABLE IF NOT EXISTS accede_capture.kept (name regclass PRIMARY KEY);
GRANT SELECT ON accede_capture.kept TO PUBLIC;

-- Also true for the partitions of a kept table.
CREATE OR REPLACE FUNCTION accede_capture.is_kept(id oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  root oid := coalesce(pg_partition_root(id), id);
BEGIN
  RETURN EXISTS (SELECT FROM accede_capture.kept k WHERE k.name::oid = root)
    OR EXISTS (SELECT FROM accede_capture.triggers t WHERE t.table_id = root AND t.name = 'accede_capture_kept');
END $$;

-- Whether it is one of Accede's tables that are not captured.
CREATE OR REPLACE FUNCTION accede_capture.is_own(id oid) RETURNS boolean
LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
  -- Spares most tables the query.
  IF id::regclass::text NOT LIKE ALL ('{%accede_%, %undo_log%}') THEN
    RETURN false;
  END IF;
  RETURN EXISTS (SELECT FROM accede_capture.own o WHERE o.id = is_own.id AND NOT o.is_undone);
END $$;

-- The function that a table's triggers call. If possible it is a wrapper in the table's own schema,
-- so that a dump of that schema alone can be restored: PL/pgSQL resolves names only when it runs.
CREATE OR REPLACE FUNCTION accede_capture.recorder(name regclass) RETURNS text LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN (
    SELECT CASE WHEN (p.oid IS NOT NULL OR has_schema_privilege(c.relnamespace, 'CREATE'))
      -- A wrapper's owner can run code as any writer of the table, which only the table's owner may.
      AND NOT EXISTS (
        SELECT FROM pg_catalog.pg_proc w WHERE w.proname = 'accede_capture_record' AND w.pronamespace = c.relnamespace
          AND NOT (pg_has_role(w.proowner, c.relowner, 'MEMBER') AND w.prosrc LIKE '%accede_capture.record(%'
            -- Only their owner can replace the wrappers of an earlier version.
            AND (p.oid IS NOT NULL OR pg_has_role(w.proowner, 'USAGE'))))
      THEN format('%s.accede_capture_record', c.relnamespace::regnamespace)
      ELSE 'accede_capture.record' END
    FROM pg_catalog.pg_class c
    LEFT JOIN pg_catalog.pg_proc p ON p.proname = 'accede_capture_record' AND p.pronamespace = c.relnamespace
      AND oidvectortypes(p.proargtypes) = 'tid, tid, regclass'
    WHERE c.oid = name);
END $$;

GRANT EXECUTE ON FUNCTION accede_capture.is_kept(oid), accede_capture.is_own(oid), accede_capture.recorder
  TO PUBLIC;

-- Keeps CREATE OR REPLACE TRIGGER from replacing a trigger of the application.
CREATE OR REPLACE FUNCTION accede_capture.claim(name regclass, trigger_name text) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
  taken regclass;
BEGIN
  SELECT t.tgrelid INTO taken FROM pg_catalog.pg_trigger t
  WHERE t.tgrelid = ANY (name::oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(name)))
    AND t.tgname = trigger_name AND NOT EXISTS (SELECT FROM accede_capture.triggers o WHERE o.id = t.oid);
  IF FOUND THEN
    RAISE duplicate_object USING MESSAGE = format(
      'the capture needs the name of the trigger %I on %s; rename that trigger', trigger_name, taken);
  END IF;
END $$;

-- The trigger functions note a row as text, which skipped() reads later, perhaps under other settings.
-- This makes them write it in formats that are exact and mean the same under all settings.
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

-- Agents accept a table only if its triggers for INSERT, UPDATE and DELETE are ENABLE ALWAYS.
CREATE OR REPLACE FUNCTION accede_capture.install(name regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  recorder text := accede_capture.recorder(name);
  has_toast boolean := (SELECT reltoastrelid <> 0 FROM pg_catalog.pg_class WHERE oid = name);
  event text;
  places text;
  images text;
BEGIN
  IF to_regprocedure(recorder || '(tid, tid, regclass)') IS NULL THEN
    EXECUTE format($sql$
      CREATE OR REPLACE FUNCTION %1$s(regclass, bytea, bytea) RETURNS boolean LANGUAGE plpgsql
      AS 'BEGIN RETURN accede_capture.record($1, $2, $3); END';
      CREATE FUNCTION %1$s(tid, tid, regclass) RETURNS boolean LANGUAGE plpgsql STABLE
      AS 'BEGIN RETURN accede_capture.is_unnoted($3) IS NOT TRUE AND accede_capture.record($1, $2, $3); END';
      CREATE OR REPLACE FUNCTION %1$s(regclass) RETURNS boolean LANGUAGE plpgsql
      AS 'BEGIN RETURN accede_capture.record($1); END';
      CREATE OR REPLACE FUNCTION %1$s(regclass, interval) RETURNS boolean LANGUAGE plpgsql
      AS 'BEGIN
            IF has_schema_privilege(to_regnamespace(''accede_capture''), ''USAGE'') IS NOT TRUE THEN RETURN false; END IF;
            RETURN accede_capture.record($1, $2); END';
      CREATE OR REPLACE FUNCTION %1$s() RETURNS trigger LANGUAGE plpgsql AS %2$L;
      GRANT EXECUTE ON FUNCTION %1$s(regclass, bytea, bytea), %1$s(tid, tid, regclass), %1$s(regclass),
        %1$s(regclass, interval), %1$s() TO PUBLIC $sql$,
      recorder, (SELECT prosrc FROM pg_catalog.pg_proc WHERE oid = 'accede_capture.record()'::regprocedure));
    PERFORM accede_capture.pin_formats();
  END IF;
  PERFORM accede_capture.claim(name, 'accede_capture_truncate');
  EXECUTE format($sql$
    CREATE OR REPLACE TRIGGER accede_capture_truncate BEFORE TRUNCATE ON %1$s
    WHEN (%2$s(%1$L::regclass, interval '10 s')) EXECUTE FUNCTION suppress_redundant_updates_trigger();
    ALTER TABLE %1$s ENABLE ALWAYS TRIGGER accede_capture_truncate $sql$, name, recorder);
  IF has_toast THEN
    PERFORM accede_capture.claim(name, 'accede_capture_wide');
    EXECUTE format($sql$
      CREATE OR REPLACE TRIGGER accede_capture_wide BEFORE UPDATE OR DELETE ON %1$s
      WHEN (current_setting('accede.started', true) <> '' AND %2$s(%1$L::regclass))
      EXECUTE FUNCTION suppress_redundant_updates_trigger() $sql$, name, recorder);
  END IF;
  -- Triggers fire in the order of their names, and this one must see what the others have assigned.
  -- It needs a function, because a condition cannot see the whole row if it has generated columns.
  PERFORM accede_capture.claim(name, 'zz_accede_capture_attempt');
  EXECUTE format($sql$
    CREATE OR REPLACE TRIGGER zz_accede_capture_attempt BEFORE INSERT ON %s FOR EACH ROW
    WHEN (current_setting('accede.started', true) NOT IN ('', 'library')) EXECUTE FUNCTION %s() $sql$, name, recorder);
  -- Each statement pays for parsing a condition, so only those that gain from it get the shortcut.
  FOR event, places, images IN VALUES
    ('insert', NULL, 'NULL, record_send(NEW.*)'),
    ('update', CASE WHEN has_toast THEN 'OLD.ctid, NEW.ctid' END, 'record_send(OLD.*), record_send(NEW.*)'),
    ('delete', 'OLD.ctid, NULL', 'record_send(OLD.*), NULL')
  LOOP
    PERFORM accede_capture.claim(name, 'accede_capture_' || event);
    -- The table is a constant because tableoid can be 0 in a condition. The trigger's function
    -- never runs.
    EXECUTE format($sql$
      CREATE OR REPLACE TRIGGER accede_capture_%2$s AFTER %2$s ON %1$s FOR EACH ROW
      WHEN ((current_setting('accede.xid', true) <> '' OR current_setting('accede.started', true) <> '')
            %5$s AND %4$s(%1$L::regclass, %3$s))
      EXECUTE FUNCTION suppress_redundant_updates_trigger();
      ALTER TABLE %1$s ENABLE ALWAYS TRIGGER accede_capture_%2$s $sql$, name, event, images, recorder,
      CASE WHEN places IS NOT NULL THEN format(
        $sql$ AND ((current_setting('accede.shortcut', true) <> '') IS NOT TRUE OR %s(%s, %L::regclass)) $sql$,
        recorder, places, name) END);
  END LOOP;
END $$;

-- Drops all of Accede's triggers from a table, including the mark of a kept one.
CREATE OR REPLACE FUNCTION accede_capture.uninstall(name regclass) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  trigger_name text;
BEGIN
  FOR trigger_name IN SELECT t.name FROM accede_capture.triggers t WHERE t.table_id = uninstall.name LOOP
    EXECUTE format('DROP TRIGGER %I ON %s', trigger_name, name);
  END LOOP;
END $$;

-- Replaces a table's capture with the mark of a kept table, a trigger that never fires.
CREATE OR REPLACE FUNCTION accede_capture.mark(name regclass) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  PERFORM accede_capture.uninstall(name);
  PERFORM accede_capture.claim(name, 'accede_capture_kept');
  EXECUTE format('CREATE TRIGGER accede_capture_kept AFTER TRUNCATE ON %s WHEN (false)
    EXECUTE FUNCTION suppress_redundant_updates_trigger()', name);
END $$;

-- Deleting a table's row is how users stop keeping it.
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
  -- Creating a trigger waits for the table's writers.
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
  -- After a restore, the number of a dropped table could be that of another one.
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
