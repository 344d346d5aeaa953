-- Lets a branch find out whether one of its rows was undone after the application had read it.

-- Notes the transaction that undoes a record, whichever agent runs it.
CREATE OR REPLACE FUNCTION accede_note_undone() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.undone_by := pg_catalog.pg_current_xact_id()::text::bigint;
    RETURN NEW;
END $$;

-- Fails if one of these rows was undone by a transaction that a snapshot does not see. The snapshot is
-- given as its first unassigned transaction id and those that were running.
--
-- It runs as the owner, because services need only the INSERT privilege on undo_log.
CREATE OR REPLACE FUNCTION accede_check_undone(unassigned bigint, running bigint[], keys bigint[]) RETURNS void
LANGUAGE plpgsql SECURITY DEFINER SET enable_seqscan = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    -- Rows that were restored from another server's dump may have any id.
    latest bigint := pg_catalog.pg_snapshot_xmax(pg_catalog.pg_current_snapshot())::text;
    holder text;
BEGIN
    SELECT pg_catalog.lpad(pg_catalog.to_hex(u.xid), 16, '0') INTO holder
    FROM undo_log u, pg_catalog.unnest(u.row_keys) k
    WHERE (u.undone_by >= unassigned AND u.undone_by < latest OR u.undone_by = ANY (running))
      AND (k IN (SELECT pg_catalog.unnest(keys))) IS TRUE;
    IF FOUND THEN
        RAISE USING ERRCODE = 'AC002', TABLE = holder,
            MESSAGE = 'accede: a row was read before the rollback of transaction ' || holder || ' restored it';
    END IF;
END $$;
GRANT EXECUTE ON FUNCTION accede_check_undone TO PUBLIC;

DO $$
DECLARE
    log regclass := 'undo_log';
    lock_timeout text := current_setting('lock_timeout');
BEGIN
    EXECUTE format('ALTER FUNCTION accede_check_undone SET search_path = %s, pg_temp',
        (SELECT relnamespace::regnamespace FROM pg_catalog.pg_class WHERE oid = log));
    IF EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = log AND tgname = 'accede_note_undone' AND tgenabled = 'A') THEN
        RETURN;
    END IF;
    -- Branches queue up behind this change while it waits for a long transaction. If it fails, run it again.
    PERFORM set_config('lock_timeout', '5s', true);

    ALTER TABLE undo_log
        -- Hashes of the branch's row locks.
        ADD COLUMN IF NOT EXISTS row_keys bigint[],
        ADD COLUMN IF NOT EXISTS undone_by bigint;
    CREATE INDEX IF NOT EXISTS undo_log_undone_by ON undo_log (undone_by) WHERE undone_by IS NOT NULL;
    CREATE OR REPLACE TRIGGER accede_note_undone BEFORE UPDATE OF log_status ON undo_log
        FOR EACH ROW EXECUTE FUNCTION accede_note_undone();
    -- An undo may run with triggers disabled.
    ALTER TABLE undo_log ENABLE ALWAYS TRIGGER accede_note_undone;

    PERFORM set_config('lock_timeout', lock_timeout, true);
END $$;
