-- For messages through a broker, messages that operators drop, and requests with an Idempotency-Key.

-- Messages that a broker has confirmed and could still lose: sent again if it restarts meanwhile.
CREATE TABLE IF NOT EXISTS accede_unsettled (
    id       INTEGER PRIMARY KEY AUTOINCREMENT,
    -- An encoded accede.v1.Publish.
    messages BLOB NOT NULL,
    sent     INTEGER NOT NULL DEFAULT (CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER))
) STRICT;

-- Which agent reads a subscription from the broker: one at a time.
CREATE TABLE IF NOT EXISTS accede_reader (
    subscription TEXT NOT NULL PRIMARY KEY,
    owner        TEXT,
    name         TEXT,
    until        INTEGER NOT NULL
) STRICT;

-- Messages from a broker whose handler has failed, and the later ones of their keys.
CREATE TABLE IF NOT EXISTS accede_parked (
    id           INTEGER PRIMARY KEY AUTOINCREMENT,
    subscription TEXT NOT NULL,
    message_id   TEXT NOT NULL,
    topic        TEXT NOT NULL,
    -- A digest of its key; the message's id if it has no key.
    key_id       TEXT NOT NULL,
    -- An encoded accede.v1.MessageDelivery.
    delivery     BLOB NOT NULL,
    failures     INTEGER NOT NULL,
    problem      TEXT NOT NULL,
    -- When it is tried again, if it is the first of its key. NULL: it needs a person.
    due          INTEGER,
    created      INTEGER NOT NULL DEFAULT (CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)),
    UNIQUE (message_id, subscription)
) STRICT;
CREATE INDEX IF NOT EXISTS accede_parked_key ON accede_parked (subscription, key_id, id);

-- Who dropped which message of this database, and why. Kept until you delete it.
CREATE TABLE IF NOT EXISTS accede_dropped (
    id           INTEGER PRIMARY KEY AUTOINCREMENT,
    message_id   TEXT NOT NULL,
    topic        TEXT NOT NULL,
    -- Empty: it was never sent.
    subscription TEXT NOT NULL,
    dropped_by   TEXT NOT NULL,
    reason       TEXT NOT NULL,
    dropped      INTEGER NOT NULL DEFAULT (CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER))
) STRICT;

-- What a request with an Idempotency-Key was answered, written with its row of accede_inbox.
CREATE TABLE IF NOT EXISTS accede_answer (
    message_id TEXT NOT NULL PRIMARY KEY,
    answer     BLOB NOT NULL,
    received   INTEGER NOT NULL DEFAULT (CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER))
) STRICT;
CREATE INDEX IF NOT EXISTS accede_answer_received ON accede_answer (received);
