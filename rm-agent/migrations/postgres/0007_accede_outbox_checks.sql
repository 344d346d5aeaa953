-- Makes accede_outbox refuse messages that cannot be sent, and keep each key in commit order.

-- Gives a message its place in the order at the commit, when its transaction holds all its locks. An
-- ORM may insert it much earlier. This takes no lock of its own, so it cannot cause a deadlock.
--
-- It runs as the owner, because senders need only the INSERT privilege. It finds the row by its
-- address, because under SERIALIZABLE, concurrent senders that search the table would abort each other.
CREATE OR REPLACE FUNCTION accede_outbox_order() RETURNS trigger
LANGUAGE plpgsql SECURITY DEFINER SET enable_seqscan = off AS $$
BEGIN
    UPDATE accede_outbox SET id = DEFAULT WHERE ctid = NEW.ctid;
    -- The sender has updated the row since.
    IF NOT FOUND THEN
        UPDATE accede_outbox SET id = DEFAULT WHERE id = NEW.id;
    END IF;
    RETURN NULL;
END $$;
REVOKE ALL ON FUNCTION accede_outbox_order() FROM PUBLIC;

DO $$
DECLARE
    outbox regclass := 'accede_outbox';
    lock_timeout text := current_setting('lock_timeout');
BEGIN
    EXECUTE format('ALTER FUNCTION accede_outbox_order() SET search_path = %s, pg_temp',
        (SELECT relnamespace::regnamespace FROM pg_catalog.pg_class WHERE oid = outbox));
    IF EXISTS (SELECT FROM pg_catalog.pg_trigger WHERE tgrelid = outbox AND tgname = 'accede_outbox_order') THEN
        RETURN;
    END IF;
    -- Senders queue up behind this change while it waits for a long transaction. If it fails, run it again.
    PERFORM set_config('lock_timeout', '5s', true);

    -- Existing rows are not checked. The relay sets the unsendable ones aside, by filling in problem.
    ALTER TABLE accede_outbox
        ADD CONSTRAINT accede_outbox_topic_has_1_to_128_bytes
            CHECK (problem IS NOT NULL OR octet_length(topic) BETWEEN 1 AND 128) NOT VALID,
        ADD CONSTRAINT accede_outbox_key_has_at_most_1024_bytes
            CHECK (problem IS NOT NULL OR octet_length(ordering_key) <= 1024) NOT VALID,
        ADD CONSTRAINT accede_outbox_body_has_at_most_65536_bytes
            CHECK (problem IS NOT NULL OR octet_length(body) <= 65536) NOT VALID,
        ADD CONSTRAINT accede_outbox_headers_have_at_most_16384_bytes
            CHECK (problem IS NOT NULL OR octet_length(headers) <= 16384) NOT VALID,
        -- jsonb cannot hold an escaped NUL, which is valid in a header.
        ADD CONSTRAINT accede_outbox_headers_are_a_json_object_of_strings
            CHECK (CASE WHEN problem IS NULL AND headers <> '' THEN replace(headers, 'u0000', 'u0020')::jsonb
                @? 'strict $ ? (@.type() == "object") ? (!exists(@.* ? (@.type() != "string")))' END) NOT VALID,
        ADD CONSTRAINT accede_outbox_created_is_finite
            CHECK (problem IS NOT NULL OR isfinite(created)) NOT VALID;

    CREATE CONSTRAINT TRIGGER accede_outbox_order AFTER INSERT ON accede_outbox
        DEFERRABLE INITIALLY DEFERRED FOR EACH ROW WHEN (NEW.ordering_key IS NOT NULL)
        EXECUTE FUNCTION accede_outbox_order();

    PERFORM set_config('lock_timeout', lock_timeout, true);
END $$;
