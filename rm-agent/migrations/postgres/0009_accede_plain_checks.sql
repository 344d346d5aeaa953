-- Restates three CHECK constraints in a form that the schema dumps of ORMs can read back. Rails 6.1
-- dumps only comparisons that fit on one line.
DO $$
DECLARE
    lock_timeout text := current_setting('lock_timeout');
    wanted record;
BEGIN
    -- Writers queue up behind this change while it waits for a long transaction. If it fails, run it again.
    PERFORM set_config('lock_timeout', '5s', true);
    FOR wanted IN
        SELECT * FROM (VALUES
            ('accede_meta', 'accede_meta_only_row_check', '(only_row = true)'),
            ('accede_relay', 'accede_relay_only_row_check', '(only_row = true)'),
            ('accede_outbox', 'accede_outbox_headers_are_a_json_object_of_strings',
             $check$(problem IS NOT NULL OR replace(nullif(headers, ''), 'u0000', 'u0020')::jsonb
                @? 'strict $ ? (@.type() == "object") ? (!exists(@.* ? (@.type() != "string")))') NOT VALID$check$)
        ) checks (home, name, definition)
        WHERE NOT EXISTS (SELECT FROM pg_catalog.pg_constraint k
                          WHERE k.conrelid = home::regclass AND k.conname = name
                            AND starts_with(pg_get_constraintdef(k.oid), 'CHECK (('))
    LOOP
        EXECUTE format('ALTER TABLE %1$I DROP CONSTRAINT IF EXISTS %2$I, ADD CONSTRAINT %2$I CHECK %3$s',
            wanted.home, wanted.name, wanted.definition);
    END LOOP;
    PERFORM set_config('lock_timeout', lock_timeout, true);
END $$;
