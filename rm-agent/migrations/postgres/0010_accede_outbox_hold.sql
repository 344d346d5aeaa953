-- Lets a branch of accede proxy publish with a plain INSERT. Its message gets the branch's XID, so the
-- relay holds it back until the global transaction commits, and deletes it after a rollback.
CREATE OR REPLACE FUNCTION accede_outbox_hold() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF TG_OP = 'UPDATE' AND pg_catalog.pg_trigger_depth() > 1 THEN
        -- accede_outbox_order gives the new message its place.
        RETURN NULL;
    ELSIF TG_OP = 'INSERT' AND pg_catalog.current_setting('accede.xid') = 'required' THEN
        RAISE feature_not_supported USING
            MESSAGE = 'accede: a message outside a global transaction, which this connection requires',
            HINT = 'Check that the XID reaches this code. Otherwise use your package''s `local`, '
                'or run SET LOCAL accede.xid = '''' first.';
    ELSIF TG_OP <> 'INSERT' THEN
        RAISE feature_not_supported USING
            MESSAGE = format('accede: %s of accede_outbox cannot be undone; run it outside the global transaction', TG_OP);
    END IF;
    -- The note without rows gives the branch an undo record. It must not replace that of a skipped row.
    PERFORM accede_capture.record(NULL, NULL), accede_capture.record(TG_RELID, NULL, NULL);
    NEW.xid := ('x' || pg_catalog.current_setting('accede.xid'))::bit(64)::bigint;
    NEW.branch_id := NULL;
    RETURN NEW;
END $$;

DO $$
DECLARE
    lock_timeout text := current_setting('lock_timeout');
    -- Also true for 'closed', whose writes record() refuses.
    is_branch text := $when$current_setting('accede.xid', true) NOT IN ('', 'required', 'library')
        OR current_setting('accede.started', true) NOT IN ('', 'local', 'library')$when$;
BEGIN
    IF 2 = (SELECT count(*) FROM pg_catalog.pg_trigger WHERE tgrelid = 'accede_outbox'::regclass
              AND tgname IN ('accede_outbox_hold', 'accede_outbox_keep') AND tgenabled = 'A') THEN
        RETURN;
    END IF;
    -- Senders queue up behind this change while it waits for a long transaction. If it fails, run it again.
    PERFORM set_config('lock_timeout', '5s', true);
    EXECUTE format('
        CREATE OR REPLACE TRIGGER accede_outbox_hold BEFORE INSERT ON accede_outbox
            FOR EACH ROW WHEN (%1$s OR current_setting(''accede.xid'', true) = ''required'') EXECUTE FUNCTION accede_outbox_hold();
        CREATE OR REPLACE TRIGGER accede_outbox_keep BEFORE UPDATE OR DELETE ON accede_outbox
            FOR EACH STATEMENT WHEN (%1$s) EXECUTE FUNCTION accede_outbox_hold()', is_branch);
    ALTER TABLE accede_outbox ENABLE ALWAYS TRIGGER accede_outbox_hold, ENABLE ALWAYS TRIGGER accede_outbox_keep;
    PERFORM set_config('lock_timeout', lock_timeout, true);
END $$;
