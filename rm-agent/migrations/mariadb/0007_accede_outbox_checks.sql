-- Makes accede_outbox refuse messages that cannot be sent.
-- MariaDB's JSON functions cannot tell whether all values are strings. So the check of the headers removes escaped
-- backslashes and quotes, and then expects a string after every key.

-- Existing rows that would violate a constraint are set aside for an operator.
UPDATE accede_outbox SET problem = CASE
        WHEN NOT (LENGTH(topic) BETWEEN 1 AND 128)
            THEN 'it violates accede_outbox_topic_has_1_to_128_bytes'
        WHEN NOT (LENGTH(ordering_key) <= 1024)
            THEN 'it violates accede_outbox_key_has_at_most_1024_bytes'
        WHEN NOT (LENGTH(body) <= 65536)
            THEN 'it violates accede_outbox_body_has_at_most_65536_bytes'
        WHEN NOT (LENGTH(headers) <= 16384)
            THEN 'it violates accede_outbox_headers_have_at_most_16384_bytes'
        WHEN NOT (IF(LENGTH(headers) > 0, CASE WHEN JSON_VALID(headers)
            THEN JSON_TYPE(headers) = 'OBJECT'
                AND REPLACE(REPLACE(headers, CHAR(92, 92 USING utf8mb4), ''), CHAR(92, 34 USING utf8mb4), '')
                    REGEXP '^[^"]*+("[^"]*+"[[:space:]]*+:[[:space:]]*+"[^"]*+"[^"]*+)*+$'
            ELSE FALSE END, TRUE))
            THEN 'it violates accede_outbox_headers_are_a_json_object_of_strings'
        WHEN NOT (message_id REGEXP '^([0-9a-fA-F]{32}|[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12})$')
            THEN 'it violates accede_outbox_message_id_is_a_uuid'
        WHEN NOT (MONTH(created) > 0 AND DAY(created) > 0)
            THEN 'it violates accede_outbox_created_is_a_date'
    END
WHERE problem IS NULL AND NOT EXISTS (SELECT 1 FROM information_schema.table_constraints
    WHERE constraint_schema = DATABASE() AND constraint_name = 'accede_outbox_created_is_a_date');

-- MySQL has no IF NOT EXISTS for constraints.
SET @accede_change = IF(EXISTS (SELECT 1 FROM information_schema.table_constraints
    WHERE constraint_schema = DATABASE() AND constraint_name = 'accede_outbox_created_is_a_date'), 'DO 0',
'ALTER TABLE accede_outbox
    ADD CONSTRAINT accede_outbox_topic_has_1_to_128_bytes
        CHECK (problem IS NOT NULL OR LENGTH(topic) BETWEEN 1 AND 128),
    ADD CONSTRAINT accede_outbox_key_has_at_most_1024_bytes
        CHECK (problem IS NOT NULL OR LENGTH(ordering_key) <= 1024),
    ADD CONSTRAINT accede_outbox_body_has_at_most_65536_bytes
        CHECK (problem IS NOT NULL OR LENGTH(body) <= 65536),
    ADD CONSTRAINT accede_outbox_headers_have_at_most_16384_bytes
        CHECK (problem IS NOT NULL OR LENGTH(headers) <= 16384),
    ADD CONSTRAINT accede_outbox_headers_are_a_json_object_of_strings
        CHECK (problem IS NOT NULL OR IF(LENGTH(headers) > 0, CASE WHEN JSON_VALID(headers)
            THEN JSON_TYPE(headers) = ''OBJECT''
                AND REPLACE(REPLACE(headers, CHAR(92, 92 USING utf8mb4), ''''), CHAR(92, 34 USING utf8mb4), '''')
                    REGEXP ''^[^"]*+("[^"]*+"[[:space:]]*+:[[:space:]]*+"[^"]*+"[^"]*+)*+$''
            ELSE FALSE END, TRUE)),
    ADD CONSTRAINT accede_outbox_message_id_is_a_uuid
        CHECK (problem IS NOT NULL OR message_id REGEXP ''^([0-9a-fA-F]{32}|[0-9a-fA-F]{8}(-[0-9a-fA-F]{4}){3}-[0-9a-fA-F]{12})$''),
    ADD CONSTRAINT accede_outbox_created_is_a_date
        CHECK (problem IS NOT NULL OR MONTH(created) > 0 AND DAY(created) > 0)');
PREPARE accede_change FROM @accede_change;

-- Senders queue up behind this change while it waits for a long transaction. If it fails, run it again.
SET @accede_lock_wait = @@lock_wait_timeout, lock_wait_timeout = 5;
EXECUTE accede_change;
SET lock_wait_timeout = @accede_lock_wait;
DEALLOCATE PREPARE accede_change;
