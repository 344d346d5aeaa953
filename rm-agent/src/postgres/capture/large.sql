-- Keeps large values that an UPDATE leaves alone out of its note. In their place, an image has a NULL of
-- the type 0. An ordinary write needs only its keys, so it leaves out the values that it changes too.
--
-- A reference to the whole row already reads all its values, and a trigger's condition that named columns
-- would keep migrations from changing them. So where a table has large values, the condition passes the
-- positions of the old and the new row, and a query reads their small values. If that cannot be done, the
-- whole rows are recorded as usual. It uses these transaction-local settings:
--   accede.roles     a table's this_statement(), and its column_roles()
--   accede.wide      a table's oid, that of its TOAST table, and the rows inserted into that so far
--   accede.slim      whether start() has allowed all this

-- A letter for each column: k if it may identify the row, s if an undo can spare its value unless that
-- changes, and otherwise n. The agent needs the values of indexes and constraints.
CREATE OR REPLACE FUNCTION accede_capture.column_roles(home regclass) RETURNS text LANGUAGE plpgsql
SET enable_seqscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
  tables oid[] := home::oid || ARRAY(SELECT relid::oid FROM pg_partition_tree(home));
BEGIN
  RETURN (
    WITH indexes AS (
      SELECT indkey, indisprimary, concat(indexprs, indpred) AS expressions FROM pg_catalog.pg_index
      WHERE indrelid = home AND (indisunique OR indisexclusion))
    SELECT string_agg(CASE
      WHEN EXISTS (SELECT FROM indexes WHERE a.attnum = ANY (indkey)
                   AND (indisprimary OR NOT EXISTS (SELECT FROM indexes WHERE indisprimary))) THEN 'k'
      WHEN a.attlen <> -1 OR (SELECT typtype = 'd' FROM pg_catalog.pg_type WHERE oid = a.atttypid)
        OR EXISTS (SELECT FROM indexes
                   WHERE a.attnum = ANY (indkey) OR expressions ~ format(':varattno (0|%s) ', a.attnum))
        OR EXISTS (SELECT FROM pg_catalog.pg_constraint k WHERE k.conrelid = ANY (tables)
                   AND CASE k.contype WHEN 'f' THEN k.conrelid = home AND a.attnum = ANY (k.conkey)
                       ELSE NOT k.convalidated END)
        -- The check of a foreign key that is not validated may need the sources of a generated column.
        OR EXISTS (SELECT FROM pg_catalog.pg_attribute g WHERE g.attrelid = home AND g.attgenerated <> '')
          AND EXISTS (SELECT FROM pg_catalog.pg_trigger t WHERE t.tgrelid = ANY (tables)
                      AND NOT (SELECT convalidated FROM pg_catalog.pg_constraint WHERE oid = t.tgconstraint)) THEN 'n'
      ELSE 's' END, '' ORDER BY a.attnum)
    FROM pg_catalog.pg_attribute a WHERE a.attrelid = home AND a.attnum > 0 AND NOT a.attisdropped);
END $$;

-- The fields of a row in its binary form, each with its type and its length.
CREATE OR REPLACE FUNCTION accede_capture.fields(image bytea) RETURNS bytea[] LANGUAGE plpgsql IMMUTABLE STRICT AS $$
DECLARE
  fields bytea[] := '{}';
  start integer := 5;
  size integer;
BEGIN
  WHILE start < octet_length(image) LOOP
    size := 8 + greatest(('x' || encode(substr(image, start + 4, 4), 'hex'))::bit(32)::integer, 0);
    fields := fields || substr(image, start, size);
    start := start + size;
  END LOOP;
  RETURN fields;
END $$;

-- The note of a large row.
CREATE OR REPLACE FUNCTION accede_capture.slim_note(home regclass, old_row bytea, new_row bytea) RETURNS text
LANGUAGE plpgsql AS $$
DECLARE
  is_ordinary boolean := current_setting('accede.started', true) IS NOT DISTINCT FROM 'local';
  old_fields bytea[];
  new_fields bytea[];
  roles text := current_setting('accede.roles', true);
  left_out bigint := 0;
  size integer;
BEGIN
  -- With many short values, the search would take longer than it saves.
  IF current_setting('accede.slim', true) = 'true' AND (is_ordinary OR old_row IS NOT NULL AND new_row IS NOT NULL)
    AND octet_length(coalesce(old_row, new_row))
      > 64 * ('x' || encode(substr(coalesce(old_row, new_row), 1, 4), 'hex'))::bit(32)::integer
  THEN
    IF starts_with(roles, accede_capture.this_statement(home)) IS NOT TRUE THEN
      roles := accede_capture.this_statement(home) || ' ' || accede_capture.column_roles(home);
      roles := set_config('accede.roles', roles, true);
    END IF;
    roles := split_part(roles, ' ', 2);
    old_fields := accede_capture.fields(old_row);
    new_fields := accede_capture.fields(new_row);
    FOR n IN 1 .. length(roles) LOOP
      -- An undo deletes and inserts a row whose key has changed.
      IF substr(roles, n, 1) = 'k' AND old_fields[n] <> new_fields[n] AND NOT is_ordinary THEN
        left_out := 0;
        EXIT;
      END IF;
      size := greatest(octet_length(old_fields[n]), octet_length(new_fields[n]));
      CONTINUE WHEN size < 1024 OR substr(roles, n, 1) <> 's' OR old_fields[n] <> new_fields[n] AND NOT is_ordinary;
      left_out := left_out + size;
      old_fields[n] := decode('00000000ffffffff', 'hex');
      new_fields[n] := old_fields[n];
    END LOOP;
  END IF;
  IF left_out > 0 THEN
    old_row := substr(old_row, 1, 4) || (SELECT string_agg(field, '') FROM unnest(old_fields) field);
    new_row := substr(new_row, 1, 4) || (SELECT string_agg(field, '') FROM unnest(new_fields) field);
  END IF;
  IF left_out > 65536 AND old_row IS NOT NULL THEN
    PERFORM accede_capture.record(home);
  END IF;
  RETURN concat(home::oid, ',', encode(old_row, 'hex'), ',', encode(new_row, 'hex'), ';');
END $$;

-- Precedes an UPDATE or a DELETE. Lets the next rows of a table be read by their positions, if its large
-- values amount to something. Returns false.
CREATE OR REPLACE FUNCTION accede_capture.record(home regclass) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  toast oid;
BEGIN
  SELECT reltoastrelid INTO toast FROM pg_catalog.pg_class WHERE oid = home;
  IF pg_relation_size(toast) > 0 AND current_setting('accede.slim', true) = 'true' THEN
    RETURN pg_relation_size(toast) >= least(pg_relation_size(home), 512 * 1024) AND concat(
      set_config('accede.shortcut', 'wide', true),
      set_config('accede.wide', concat_ws(' ', home::oid, toast, pg_stat_get_xact_tuples_inserted(toast)), true)) IS NULL;
  END IF;
  RETURN false;
END $$;

-- The query for the row at a position. It returns the image without the values of more than `large` bytes,
-- and what must be equal in the old and the new row.
CREATE OR REPLACE FUNCTION accede_capture.slim_query(home regclass, large integer) RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  roles text := accede_capture.column_roles(home);
BEGIN
  RETURN (
    SELECT format('SELECT int4send(%s) || %s, record_send(ROW(%s)) FROM ONLY %s WHERE ctid = $1', count(*),
      string_agg(CASE WHEN may_leave THEN format('CASE WHEN %s THEN int8send(4294967295) ELSE %s END', is_large, field)
        ELSE field END, ' || ' ORDER BY attnum),
      string_agg(CASE WHEN may_leave THEN is_large WHEN role = 'k' THEN name END, ', '), home)
    FROM (
      SELECT attnum, attstorage, quote_ident(attname) AS name,
        substr(roles, row_number() OVER (ORDER BY attnum)::integer, 1) AS role
      FROM pg_catalog.pg_attribute WHERE attrelid = home AND attnum > 0 AND NOT attisdropped) a,
      LATERAL (SELECT role = 's' AND attstorage IN ('x', 'e'), format('pg_column_size(%s) > %s', name, large),
        format('substr(record_send(ROW(%s)), 5)', name)) c (may_leave, is_large, field));
END $$;

-- Unlike its caller, this VOLATILE function sees the row that the statement has just written.
CREATE OR REPLACE FUNCTION accede_capture.read_new(query text, place tid, OUT image bytea, OUT signature bytea)
LANGUAGE plpgsql AS $$
BEGIN
  EXECUTE query INTO image, signature USING place;
END $$;

-- Reads the images of a changed row by its positions, or returns NULLs.
--
-- With the default target, a value of more than a quarter of a page never stays in a row that is written.
-- So if nothing was inserted into the TOAST table, each such value of the new row is that of the old one.
--
-- Only a STABLE function still sees the old row. It does not if a concurrent transaction has written that.
CREATE OR REPLACE FUNCTION accede_capture.read_slim(home regclass, old_place tid, new_place tid,
  OUT old_row bytea, OUT new_row bytea)
LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_tidscan = on SET search_path = pg_catalog, pg_temp AS $$
DECLARE
  large integer := current_setting('block_size')::integer / 4;
  query text;
  size bigint;
  old_signature bytea;
  new_signature bytea;
BEGIN
  SELECT string_agg(format('coalesce(pg_column_size(%I)::bigint, 0)', attname), ' + ') INTO query
  FROM pg_attribute WHERE attrelid = home AND attstorage IN ('x', 'e') AND NOT attisdropped AND (
    SELECT relnatts <= 400 AND concat(reloptions) NOT LIKE '%toast\_tuple\_target%'
      AND has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT')
      AND NOT row_security_active(oid) AND current_setting('track_counts')::boolean
    FROM pg_class WHERE oid = home);
  IF query IS NOT NULL THEN
    EXECUTE format('SELECT %s FROM ONLY %s WHERE ctid = $1', query, home) INTO size USING old_place;
  END IF;
  -- Whole rows are faster from here on, unless slim_note() meets a very large one.
  IF (size > 32768) IS NOT TRUE THEN
    query := set_config('accede.shortcut', '', true);
  END IF;
  IF size > large THEN
    query := accede_capture.slim_query(home, large);
    EXECUTE query INTO old_row, old_signature USING old_place;
    IF new_place IS NOT NULL THEN
      SELECT * INTO new_row, new_signature FROM accede_capture.read_new(query, new_place);
      old_row := CASE new_signature WHEN old_signature THEN old_row END;
    END IF;
  END IF;
END $$;

-- A trigger's condition calls this while accede.shortcut is set. Returns whether the whole rows must still be
-- recorded. A deleted row has no new position. The table comes last, so that a call with a table and two
-- NULLs, as for a message, remains unambiguous.
CREATE OR REPLACE FUNCTION accede_capture.record(old_place tid, new_place tid, home regclass) RETURNS boolean
LANGUAGE plpgsql STABLE AS $$
DECLARE
  wide text := current_setting('accede.wide', true);
  toast oid := nullif(split_part(wide, ' ', 2), '');
  images record;
BEGIN
  IF current_setting('accede.shortcut') <> 'wide' THEN
    RETURN NOT accede_capture.is_unnoted(home);
  ELSIF wide <> concat_ws(' ', home::oid, toast, pg_stat_get_xact_tuples_inserted(toast))
    OR new_place IS NULL AND current_setting('accede.started') <> 'local'
  THEN
    RETURN true;
  END IF;
  images := accede_capture.read_slim(home, old_place, new_place);
  RETURN images.old_row IS NULL OR accede_capture.record(home, images.old_row, images.new_row);
END $$;

GRANT EXECUTE ON FUNCTION accede_capture.column_roles, accede_capture.fields, accede_capture.slim_note,
  accede_capture.record(regclass), accede_capture.slim_query, accede_capture.read_new, accede_capture.read_slim,
  accede_capture.record(tid, tid, regclass) TO PUBLIC;
