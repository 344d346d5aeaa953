-- Accede's capture. It records the rows that triggers, functions and views change in a branch of a
-- global transaction, so that a rollback can restore them. Run it as the owner of the tables.
CREATE SCHEMA IF NOT EXISTS accede_capture;
GRANT USAGE ON SCHEMA accede_capture TO PUBLIC;

-- Tables whose rows stay after a rollback, such as logs.
CREATE TABLE IF NOT EXISTS accede_capture.kept (name regclass PRIMARY KEY);
GRANT SELECT ON accede_capture.kept TO PUBLIC;

-- Also true for the partitions of a kept table.
CREATE OR REPLACE FUNCTION accede_capture.is_kept(id oid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN EXISTS (SELECT FROM accede_capture.kept k WHERE k.name = coalesce(pg_partition_root(id), id));
END $$;

CREATE OR REPLACE FUNCTION accede_capture.is_own(id oid) RETURNS boolean LANGUAGE plpgsql STABLE AS $$
BEGIN
  RETURN EXISTS (SELECT FROM pg_catalog.pg_class c WHERE c.oid = id AND (c.relname = 'undo_log'
    OR starts_with(c.relname, 'accede_') AND c.relname NOT IN ('accede_inbox', 'accede_answer')));
END $$;

GRANT EXECUTE ON FUNCTION accede_capture.is_kept(oid), accede_capture.is_own(oid) TO PUBLIC;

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
