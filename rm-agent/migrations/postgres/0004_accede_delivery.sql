-- For messages through a broker, messages that operators drop, and requests with an Idempotency-Key.

-- Messages that a broker has confirmed and could still lose: sent again if it restarts meanwhile.
CREATE TABLE IF NOT EXISTS accede_unsettled (
    id       bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    -- An encoded accede.v1.Publish.
    messages bytea NOT NULL,
    sent     timestamptz NOT NULL DEFAULT clock_timestamp()
);

-- Which agent reads a subscription from the broker: one at a time.
CREATE TABLE IF NOT EXISTS accede_reader (
    subscription text NOT NULL PRIMARY KEY,
    owner        uuid,
    name         text,
    until        timestamptz NOT NULL
);

-- Messages from a broker whose handler has failed, and the later ones of their keys.
CREATE TABLE IF NOT EXISTS accede_parked (
    id           bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    subscription text NOT NULL,
    message_id   uuid NOT NULL,
    topic        text NOT NULL,
    -- A digest of its key; the message's id if it has no key.
    key_id       uuid NOT NULL,
    -- An encoded accede.v1.MessageDelivery.
    delivery     bytea NOT NULL,
    failures     integer NOT NULL,
    problem      text NOT NULL,
    -- When it is tried again, if it is the first of its key. NULL: it needs a person.
    due          timestamptz,
    created      timestamptz NOT NULL DEFAULT clock_timestamp(),
    UNIQUE (message_id, subscription)
);
CREATE INDEX IF NOT EXISTS accede_parked_key ON accede_parked (subscription, key_id, id);

-- Who dropped which message of this database, and why. Kept until you delete it.
CREATE TABLE IF NOT EXISTS accede_dropped (
    id           bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    message_id   text NOT NULL,
    topic        text NOT NULL,
    -- Empty: it was never sent.
    subscription text NOT NULL,
    dropped_by   text NOT NULL,
    reason       text NOT NULL,
    dropped      timestamptz NOT NULL DEFAULT clock_timestamp()
);

-- What a request with an Idempotency-Key was answered, written with its row of accede_inbox.
CREATE TABLE IF NOT EXISTS accede_answer (
    message_id uuid NOT NULL PRIMARY KEY,
    answer     bytea NOT NULL,
    received   timestamptz NOT NULL DEFAULT clock_timestamp()
);
CREATE INDEX IF NOT EXISTS accede_answer_received ON accede_answer (received);
