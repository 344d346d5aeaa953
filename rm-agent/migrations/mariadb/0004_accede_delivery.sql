-- For messages through a broker, messages that operators drop, and requests with an Idempotency-Key.

-- Messages that a broker has confirmed and could still lose: sent again if it restarts meanwhile.
CREATE TABLE IF NOT EXISTS accede_unsettled (
    id       BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    -- An encoded accede.v1.Publish.
    messages LONGBLOB NOT NULL,
    sent     DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6))
) ENGINE = InnoDB;

-- Which agent reads a subscription from the broker: one at a time.
CREATE TABLE IF NOT EXISTS accede_reader (
    subscription VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL PRIMARY KEY,
    owner        CHAR(36) CHARACTER SET ascii,
    name         TEXT CHARACTER SET utf8mb4,
    until        DATETIME(6) NOT NULL
) ENGINE = InnoDB;

-- Messages from a broker whose handler has failed, and the later ones of their keys.
CREATE TABLE IF NOT EXISTS accede_parked (
    id           BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    subscription VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
    message_id   CHAR(36) CHARACTER SET ascii NOT NULL,
    topic        VARCHAR(255) CHARACTER SET utf8mb4 COLLATE utf8mb4_bin NOT NULL,
    -- A digest of its key; the message's id if it has no key.
    key_id       CHAR(36) CHARACTER SET ascii NOT NULL,
    -- An encoded accede.v1.MessageDelivery.
    delivery     LONGBLOB NOT NULL,
    failures     INT NOT NULL,
    problem      TEXT CHARACTER SET utf8mb4 NOT NULL,
    -- When it is tried again, if it is the first of its key. NULL: it needs a person.
    due          DATETIME(6),
    created      DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    UNIQUE (message_id, subscription),
    INDEX accede_parked_key (subscription, key_id, id)
) ENGINE = InnoDB;

-- Who dropped which message of this database, and why. Kept until you delete it.
CREATE TABLE IF NOT EXISTS accede_dropped (
    id           BIGINT NOT NULL AUTO_INCREMENT PRIMARY KEY,
    message_id   TEXT CHARACTER SET utf8mb4 NOT NULL,
    topic        TEXT CHARACTER SET utf8mb4 NOT NULL,
    -- Empty: it was never sent.
    subscription TEXT CHARACTER SET utf8mb4 NOT NULL,
    dropped_by   TEXT CHARACTER SET utf8mb4 NOT NULL,
    reason       TEXT CHARACTER SET utf8mb4 NOT NULL,
    dropped      DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6))
) ENGINE = InnoDB;

-- What a request with an Idempotency-Key was answered, written with its row of accede_inbox.
CREATE TABLE IF NOT EXISTS accede_answer (
    message_id CHAR(36) CHARACTER SET ascii NOT NULL PRIMARY KEY,
    answer     LONGBLOB NOT NULL,
    received   DATETIME(6) NOT NULL DEFAULT (UTC_TIMESTAMP(6)),
    INDEX accede_answer_received (received)
) ENGINE = InnoDB;
