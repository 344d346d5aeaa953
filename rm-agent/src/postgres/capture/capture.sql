-- These transaction-local settings drive the capture:
--   accede.xid       switches it on, and holds one of:
--                      an XID      a branch of accede proxy, which must not commit without its undo record
--                      'library'   a branch of the Rust library
--                      'required'  no branch, in a session that must not write outside of one
--                      'closed'    no branch any more, so nothing may be written
--   accede.started   what start() has put into accede.xid, so that a change of either is noticed,
--                    or 'local'
--   accede.counters  counters() at that moment
--   accede.snapshot  what start() has returned; only the proxy sets and reads it
--   accede.attempt   the row that an INSERT is about to write
--   accede.encoding  a client encoding other than UTF8 in which a row was recorded
--   accede.rows      how many changes the full chunks have held
--   accede.tail      the latest notes of a large write, which are in no chunk yet
--   accede.shortcut  'wide' (see large.sql), or the this_statement() of a table whose rows are not
--                    noted (see local.sql)
--   accede.copy      a this_statement() that has such rows, and whether it is a COPY, which skips none
--   accede.chunks, accede.skips   the lengths of two series of notes; see append()
CREATE OR REPLACE FUNCTION accede_capture.branch() RETURNS text LANGUAGE sql STABLE
RETURN nullif(nullif(current_setting('accede.xid', true), ''), 'required');

-- Identifies the client's current statement together with a table.
CREATE OR REPLACE FUNCTION accede_capture.this_statement(home oid) RETURNS text LANGUAGE sql STABLE
RETURN home || '@' || encode(timestamptz_send(statement_timestamp()), 'hex');

CREATE OR REPLACE FUNCTION accede_capture.is_unnoted(home oid) RETURNS boolean LANGUAGE sql STABLE
RETURN current_setting('accede.shortcut', true) = accede_capture.this_statement(home);

-- Triggers that call this function do not look at accede.xid, and must be installed again.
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

-- Notes go into settings, which savepoints roll back and which need no WAL. Each setting of a series
-- holds more than the one before, so that neither their number nor the cost of appending grows quickly.
CREATE OR REPLACE FUNCTION accede_capture.append(series text, note text) RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  n integer := nullif(current_setting(series || 's', true), '');
  chunk text;
  changes integer;
BEGIN
  IF n = 512 AND accede_capture.is_bulk(series) THEN
    RETURN false;
  ELSIF n IS NOT NULL THEN
    chunk := current_setting(series || n);
  END IF;
  IF n IS NULL OR octet_length(chunk) > 1024 * n THEN
    -- An ordinary write has no limit. Its notes end after about 8 MB.
    IF (n >= 128 OR octet_length(chunk) > 1 << 23) AND current_setting('accede.started', true) = 'local' THEN
      RETURN set_config(series || 's', '512', true) IS NULL;
    ELSIF n >= 512 OR octet_length(chunk) > 1 << 27 THEN
      RAISE program_limit_exceeded USING
        MESSAGE = 'accede: the captured rows of this branch are too large',
        HINT = 'Change fewer rows in one local transaction, or use XA mode.';
    END IF;
    -- A change that moves a row between partitions has several notes, and a message has no row.
    IF n IS NOT NULL AND series = 'accede.chunk' THEN
      changes := coalesce(nullif(current_setting('accede.rows', true), ''), '0')::integer
        + cardinality(string_to_array(chunk, ';')) - cardinality(string_to_array(chunk, ',,;'));
      changes := set_config('accede.rows', changes::text, true);
      IF current_setting('accede.started', true) = 'local' THEN
        IF changes > 10000 AND n >= 8 AND accede_capture.drop_notes(split_part(note, ',', 1)::oid) THEN
          RETURN false;
        END IF;
      -- The agent would refuse such a branch at its commit, so the statement need not go on.
      ELSIF changes > 20000 THEN
        RAISE program_limit_exceeded USING
          MESSAGE = 'accede: this branch changes more than 10000 rows',
          HINT = 'Split the work into several local transactions, or use held sessions or XA mode.';
      END IF;
    END IF;
    n := set_config(series || 's', (coalesce(n, 0) + 1)::text, true);
    chunk := '';
  END IF;
  RETURN set_config(series || n, chunk || note, true) IS NULL;
END $$;

-- A trigger's WHEN condition calls this, because the condition runs at the moment of the change,
-- whereas AFTER triggers run later and out of order. Returns false.
CREATE OR REPLACE FUNCTION accede_capture.record(home regclass, old_row bytea, new_row bytea)
RETURNS boolean LANGUAGE plpgsql AS $$
DECLARE
  tail text := current_setting('accede.tail', true);
  note text;
  xid text;
  chunks text;
  unused text;
BEGIN
  IF tail = '' AND accede_capture.is_unnoted(home) THEN
    RETURN CASE WHEN old_row IS NULL AND current_setting('accede.attempt', true) <> ''
      THEN set_config('accede.attempt', '', true) IS NULL ELSE false END;
  ELSIF octet_length(coalesce(old_row, new_row)) > 2048 THEN
    note := accede_capture.slim_note(home, old_row, new_row);
  ELSE
    note := concat(home::oid, ',', encode(old_row, 'hex'), ',', encode(new_row, 'hex'), ';');
  END IF;
  IF old_row IS NULL THEN
    unused := set_config('accede.attempt', '', true);
  END IF;
  -- Most rows of a large write end here. The first row of the tail has passed the checks below.
  IF octet_length(tail) < 4096 AND starts_with(tail, home::oid || ',') AND pg_client_encoding() = 'UTF8' THEN
    RETURN set_config('accede.tail', tail || note, true) IS NULL;
  END IF;
  xid := current_setting('accede.xid', true);
  chunks := coalesce(current_setting('accede.chunks', true), '');
  IF current_setting('accede.started', true) NOT IN ('', xid) THEN
    IF xid <> '' OR current_setting('accede.started') <> 'local' THEN
      RAISE feature_not_supported USING
        MESSAGE = format('accede: a write to %s after accede.xid was changed inside the branch', home),
        HINT = 'Remove SET accede.xid and set_config from the local transaction and its functions.';
    END IF;
    PERFORM accede_capture.note_table(home);
    IF accede_capture.is_bulk('accede.chunk') THEN
      RETURN accede_capture.stop_noting(home);
    END IF;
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
    -- COMMIT runs the query of a held cursor, unless release() has closed it. A deferred trigger
    -- would not do, because SET CONSTRAINTS fires it early.
    EXECUTE 'DECLARE accede_guard CURSOR WITH HOLD FOR SELECT accede_capture.guard()';
  END IF;
  -- The images hold text in the client's encoding, which may be switched back before the commit.
  IF pg_client_encoding() <> 'UTF8' THEN
    unused := set_config('accede.encoding', pg_client_encoding(), true);
  END IF;
  IF chunks NOT IN ('', '1', '2', '3') THEN
    unused := set_config('accede.tail', note, true);
    IF tail <> '' THEN
      unused := accede_capture.append('accede.chunk', tail);
    END IF;
    RETURN false;
  END IF;
  unused := accede_capture.append('accede.chunk', note);
  -- The proxy gets the first few notes at once, so that it can register their keys while it collects.
  -- A notice without a note tells it that there are more.
  IF xid NOT IN ('', 'library') THEN
    IF current_setting('accede.started', true) = xid AND current_setting('accede.chunks') <> '4'
      AND octet_length(note) <= 16384
      -- Rows must stay out of the server's log.
      AND current_setting('log_min_messages') NOT LIKE ALL ('{info, debug%}')
    THEN
      RAISE INFO USING MESSAGE = 'accede: change', ERRCODE = 'AC000', DETAIL = note;
    ELSIF chunks = '' OR current_setting('accede.started', true) = xid THEN
      RAISE INFO USING MESSAGE = 'accede: change', ERRCODE = 'AC000';
    END IF;
  END IF;
  RETURN false;
END $$;

-- Notes the row that an INSERT is about to write. If the row of the last call is still there, it was
-- never written: ON CONFLICT has skipped it. Without a table, this only checks for that.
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
DECLARE
  unused text := CASE
    WHEN current_setting('accede.copy', true) = accede_capture.this_statement(0) || ' true' AND pg_trigger_depth() = 1 THEN ''
    ELSE accede_capture.record(TG_RELID, NEW::text)::text END;
BEGIN
  RETURN NEW;
END $$;

DO $$ BEGIN PERFORM accede_capture.pin_formats(); END $$;

GRANT EXECUTE ON FUNCTION accede_capture.branch, accede_capture.guard, accede_capture.this_statement,
  accede_capture.is_unnoted, accede_capture.append, accede_capture.record(regclass, bytea, bytea),
  accede_capture.record(regclass, text), accede_capture.record() TO PUBLIC;
