-- Makes accede_outbox refuse messages that cannot be sent. SQLite cannot add a constraint to a table, so
-- this is a trigger. The relay sets existing unsendable rows aside.
CREATE TRIGGER IF NOT EXISTS accede_outbox_checks BEFORE INSERT ON accede_outbox WHEN NEW.problem IS NULL
BEGIN
    SELECT CASE
        WHEN length(CAST(NEW.topic AS BLOB)) NOT BETWEEN 1 AND 128
            THEN RAISE(ABORT, 'constraint failed: accede_outbox_topic_has_1_to_128_bytes')
        WHEN length(CAST(NEW.ordering_key AS BLOB)) > 1024
            THEN RAISE(ABORT, 'constraint failed: accede_outbox_key_has_at_most_1024_bytes')
        WHEN length(NEW.body) > 65536
            THEN RAISE(ABORT, 'constraint failed: accede_outbox_body_has_at_most_65536_bytes')
        WHEN length(CAST(NEW.headers AS BLOB)) > 16384
            THEN RAISE(ABORT, 'constraint failed: accede_outbox_headers_have_at_most_16384_bytes')
        WHEN NEW.headers <> '' AND CASE WHEN json_valid(NEW.headers)
                THEN json_type(NEW.headers) <> 'object'
                    OR EXISTS (SELECT 1 FROM json_each(NEW.headers) WHERE type <> 'text')
                ELSE TRUE END
            THEN RAISE(ABORT, 'constraint failed: accede_outbox_headers_are_a_json_object_of_strings')
        WHEN length(replace(NEW.message_id, '-', '')) <> 32 OR NEW.message_id GLOB '*[^0-9a-fA-F-]*'
                OR NOT (length(NEW.message_id) = 32 OR NEW.message_id GLOB '????????-????-????-????-????????????')
            THEN RAISE(ABORT, 'constraint failed: accede_outbox_message_id_is_a_uuid')
        WHEN NEW.created < 0
            THEN RAISE(ABORT, 'constraint failed: accede_outbox_created_is_after_1970')
    END;
END;
