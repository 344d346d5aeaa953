-- Keeps the search for undecided records fast while a long snapshot, such as pg_dump's, holds VACUUM back.

-- Says where to look: each record that can still be undone was written by one of the transactions in
-- `earlier`, or by one whose id is at least `next_id`. The search thus skips the records that were
-- deleted before. It holds nothing but PostgreSQL's transaction ids, and may be emptied at any time.
CREATE TABLE IF NOT EXISTS accede_checkpoint (
    -- Equals the row's xmin, unless the row was copied from a server that has other ids.
    taken_by bigint   PRIMARY KEY,
    next_id  bigint   NOT NULL,
    earlier  bigint[] NOT NULL
);
GRANT SELECT ON accede_checkpoint TO PUBLIC;

-- A record that arrives by logical replication has the transaction id of another server.
CREATE OR REPLACE FUNCTION accede_forget_writer() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    NEW.written_by := NULL;
    RETURN NEW;
END $$;

DO $$
DECLARE
    log regclass := 'undo_log';
    lock_timeout text := current_setting('lock_timeout');
BEGIN
    -- Branches queue up behind this change while it waits for a long transaction. If it fails, run it again.
    PERFORM set_config('lock_timeout', '5s', true);
    IF NOT EXISTS (
        SELECT FROM pg_catalog.pg_attribute WHERE attrelid = log AND attname = 'written_by' AND atthasdef
    ) THEN
        ALTER TABLE undo_log ADD COLUMN IF NOT EXISTS written_by bigint;
        ALTER TABLE undo_log ALTER written_by SET DEFAULT pg_catalog.pg_current_xact_id()::text::bigint;
    END IF;
    IF NOT EXISTS (
        SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = log AND tgname = 'accede_forget_writer' AND tgenabled = 'R'
    ) THEN
        CREATE OR REPLACE TRIGGER accede_forget_writer BEFORE INSERT ON undo_log
            FOR EACH ROW EXECUTE FUNCTION accede_forget_writer();
        ALTER TABLE undo_log ENABLE REPLICA TRIGGER accede_forget_writer;
    END IF;
    IF NOT EXISTS (
        SELECT FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class c ON c.oid = i.indexrelid
        WHERE i.indrelid = log AND c.relname = 'undo_log_undoable' AND i.indexprs IS NOT NULL
    ) THEN
        -- The index keeps its name, so that migration 0011 does not add its own again. A record whose
        -- writer is unknown sorts last, where every search finds it.
        DROP INDEX IF EXISTS undo_log_undoable;
        CREATE INDEX undo_log_undoable ON undo_log (coalesce(written_by, 9223372036854775807)) WHERE log_status = 0;
    END IF;
    PERFORM set_config('lock_timeout', lock_timeout, true);
END $$;

-- The records that can still be undone. The planner inlines this function.
CREATE OR REPLACE FUNCTION accede_undecided() RETURNS TABLE (xid bigint, row_keys bigint[], written_by bigint)
LANGUAGE sql STABLE AS $$
    WITH latest AS (
        SELECT next_id, earlier FROM (SELECT xmin AS id, * FROM accede_checkpoint ORDER BY taken_by DESC LIMIT 1) c
        WHERE id::text::bigint = taken_by % 4294967296)
    SELECT xid, row_keys, written_by FROM undo_log
    WHERE log_status = 0 AND coalesce(written_by, 9223372036854775807) >= coalesce((SELECT next_id FROM latest), 0)
    UNION ALL
    SELECT xid, row_keys, written_by FROM undo_log
    WHERE log_status = 0 AND coalesce(written_by, 9223372036854775807) = ANY ((SELECT earlier FROM latest)::bigint[])
$$;

-- Takes a new checkpoint if that shortens the search. Proxies call it every second.
CREATE OR REPLACE FUNCTION accede_take_checkpoint() RETURNS void
LANGUAGE plpgsql SECURITY DEFINER
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
DECLARE
    index regclass := to_regclass('undo_log_undoable');
    entries bigint;
    taken record;
BEGIN
    -- A snapshot does not list its own transaction as running.
    IF pg_current_xact_id_if_assigned() IS NOT NULL THEN
        RETURN;
    END IF;
    -- The first search marks the index entries that nobody needs, so the second counts only those that remain.
    PERFORM FROM accede_undecided();
    entries := pg_stat_get_xact_tuples_returned(index);
    WITH undecided AS (SELECT u.written_by FROM accede_undecided() u)
    SELECT s.next_id, (SELECT count(*) FROM undecided) AS records,
        ARRAY(SELECT written_by FROM undecided WHERE written_by < s.next_id
              UNION SELECT pg_snapshot_xip(pg_current_snapshot())::text::bigint) AS earlier
    INTO taken FROM (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint AS next_id) s;
    entries := pg_stat_get_xact_tuples_returned(index) - entries;

    IF entries - taken.records > 16 OR cardinality(taken.earlier) < (
        SELECT cardinality(c.earlier) FROM accede_checkpoint c ORDER BY c.taken_by DESC LIMIT 1
    ) THEN
        -- A checkpoint that is lost in a crash or a failover costs only time.
        PERFORM set_config('synchronous_commit', 'off', true);
        DELETE FROM accede_checkpoint c WHERE c.taken_by IS NOT NULL;
        INSERT INTO accede_checkpoint VALUES (pg_current_xact_id()::text::bigint, taken.next_id, taken.earlier);
    END IF;
END $$;
GRANT EXECUTE ON FUNCTION accede_undecided, accede_take_checkpoint TO PUBLIC;

-- Restates the function of migration 0011 with that search.
CREATE OR REPLACE FUNCTION accede_is_undecided(since pg_snapshot, keys bigint[]) RETURNS boolean
LANGUAGE plpgsql SECURITY DEFINER
SET enable_seqscan = off SET enable_bitmapscan = off SET jit = off SET plan_cache_mode = force_generic_plan AS $$
BEGIN
    IF keys = '{}' THEN
        RETURN false;
    ELSIF since IS NULL OR current_setting('transaction_isolation') NOT LIKE 'read %' THEN
        -- Above READ COMMITTED, the latest records are invisible.
        RETURN true;
    END IF;
    -- One statement looks for both kinds, so that an undo cannot commit in between.
    RETURN EXISTS (
        SELECT FROM (
            SELECT row_keys FROM accede_undecided()
            UNION ALL
            -- Rows that were restored from another server's dump may have any id.
            SELECT row_keys FROM undo_log WHERE undone_by >= pg_snapshot_xmax(since)::text::bigint
                AND undone_by < pg_snapshot_xmax(pg_current_snapshot())::text::bigint
            UNION ALL
            SELECT row_keys FROM undo_log WHERE undone_by = ANY (ARRAY(SELECT pg_snapshot_xip(since)::text::bigint))
        ) u WHERE (u.row_keys OPERATOR(pg_catalog.&&) keys) IS NOT FALSE);
END $$;

DO $$
DECLARE
    home regnamespace := (SELECT relnamespace FROM pg_catalog.pg_class WHERE oid = 'undo_log'::regclass);
BEGIN
    EXECUTE format('ALTER FUNCTION accede_is_undecided SET search_path = %s, pg_temp', home);
    EXECUTE format('ALTER FUNCTION accede_take_checkpoint SET search_path = %s, pg_temp', home);
END $$;
