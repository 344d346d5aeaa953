-- Agents call these functions to begin and to end a branch.

-- The skipped rows that have been noted, as text.
CREATE OR REPLACE FUNCTION accede_capture.skips() RETURNS TABLE (id oid, content text) LANGUAGE sql STABLE AS $$
  SELECT split_part(note, ',', 1)::oid, substr(note, strpos(note, ',') + 1)
  FROM generate_series(1, nullif(current_setting('accede.skips', true), '')::integer) n,
    string_to_table(rtrim(current_setting('accede.skip' || n), ';'), ';') hex,
    convert_from(decode(hex, 'hex'), getdatabaseencoding()) note
$$;

-- Returns the rows that INSERTs have skipped since the last call, as notes, each after its table.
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
    -- A trigger with SECURITY DEFINER may write where this role cannot even name the type.
    CONTINUE WHEN NOT is_visible;
    -- A partition may order its columns differently, and generated columns have no value yet.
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

-- Returns the skipped rows, then the images in the order of the changes.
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
  content := current_setting('accede.tail', true);
  IF content <> '' THEN
    RETURN NEXT;
  END IF;
END $$;

-- Returns the notes, after any sign of a write that they do not show.
-- A caller that has used start() also gets the tables that were written, and those of which this
-- transaction cannot tell: it may see an old catalog, and does not see what it has dropped.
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

-- Makes the transaction a branch of the global transaction xid, or 'local' or 'closed', or plain if xid
-- is NULL. Returns the current snapshot. is_late: the transaction may have written already. is_slim: the
-- caller accepts images without the values that large.sql leaves out.
DROP FUNCTION IF EXISTS accede_capture.start(text, integer, boolean);
CREATE OR REPLACE FUNCTION accede_capture.start(xid text, lock_timeout_ms integer, is_late boolean,
  is_slim boolean DEFAULT false)
RETURNS text LANGUAGE plpgsql AS $$
DECLARE
  earlier text := CASE current_setting('accede.started', true) WHEN 'local' THEN 'local' ELSE accede_capture.branch() END;
  unused text;
BEGIN
  IF earlier IS DISTINCT FROM xid OR NOT is_late AND current_setting('accede.started', true) IS DISTINCT FROM xid THEN
    -- A plain transaction may become a local one at any time, since neither is undone.
    IF is_late AND (earlier, xid) IS DISTINCT FROM (NULL, 'local') AND pg_current_xact_id_if_assigned() IS NOT NULL THEN
      IF EXISTS (SELECT FROM accede_capture.written() WHERE kind NOT IN ('kept', 'locked')) THEN
        IF earlier = 'local' AND xid IS NULL THEN
          RAISE feature_not_supported USING MESSAGE = 'accede: this local transaction has written under a mark that '
            'has ended; begin and commit it inside one `job` or `local` block';
        END IF;
        RAISE feature_not_supported USING
          MESSAGE = format('accede: this local transaction has written %s, so it cannot continue %s; '
            'begin and commit it inside the global transaction',
            coalesce('in global transaction ' || nullif(earlier, 'local'), 'outside a global transaction'),
            CASE xid WHEN 'closed' THEN 'after its request has responded or its global transaction has ended'
              ELSE coalesce('in global transaction ' || nullif(xid, 'local'), 'outside of it') END);
      END IF;
    END IF;
    unused := concat(set_config('accede.xid', CASE xid WHEN 'local' THEN '' ELSE xid END, true),
      set_config('accede.started', xid, true), set_config('accede.counters', accede_capture.counters()::text, true),
      set_config('accede.slim', is_slim::text, true));
  END IF;
  IF current_setting('lock_timeout')::interval NOT BETWEEN '1 ms' AND lock_timeout_ms * interval '1 ms'
    AND lock_timeout_ms IS NOT NULL AND xid IS DISTINCT FROM 'local'
  THEN
    unused := set_config('lock_timeout', lock_timeout_ms::text, true);
  END IF;
  RETURN pg_current_snapshot();
END $$;

-- Earlier versions had this.
DROP FUNCTION IF EXISTS accede_capture.join(text, integer);

-- The proxy's take(), which first runs the deferred triggers. If the proxy has seen no change, its
-- COMMIT is already on the way, so anything to report is raised as an error.
DROP FUNCTION IF EXISTS accede_capture.collect(text, boolean);
CREATE OR REPLACE FUNCTION accede_capture.collect(xid text, has_changes boolean, has_started boolean DEFAULT false)
RETURNS TABLE (kind text, content text) LANGUAGE plpgsql AS $$
BEGIN
  -- Even without a write: the value could outlast the transaction, and belie the proxy's XID.
  IF current_setting('accede.started', true) NOT IN ('', 'local', current_setting('accede.xid', true)) THEN
    RAISE feature_not_supported USING
      MESSAGE = 'accede: accede.xid was changed inside a global transaction, which the proxy does not follow',
      HINT = 'Send SET accede.xid as a statement of its own.';
  END IF;
  IF pg_current_xact_id_if_assigned() IS NOT NULL THEN
    SET CONSTRAINTS ALL IMMEDIATE;
  END IF;
  -- The subqueries hide the value from the planner, which would otherwise plan this at every call.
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

-- collect() for a proxy that expects these images, and has the definitions of their tables, as identify()
-- names them. If it is right, it need not know of locks, and written() need not scan those of the whole
-- server. home is the schema of undo_log.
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

-- Lets a branch of the proxy commit.
CREATE OR REPLACE FUNCTION accede_capture.release() RETURNS void LANGUAGE plpgsql AS $$
DECLARE
  guard refcursor := 'accede_guard';
  unused text := concat(set_config('accede.chunks', '', true), set_config('accede.tail', '', true));
BEGIN
  CLOSE guard;
EXCEPTION WHEN invalid_cursor_name THEN
  -- The application has run CLOSE ALL.
  NULL;
END $$;

GRANT EXECUTE ON FUNCTION accede_capture.skipped, accede_capture.notes, accede_capture.take, accede_capture.start,
  accede_capture.collect, accede_capture.collect_known, accede_capture.skips,
  accede_capture.release TO PUBLIC;
