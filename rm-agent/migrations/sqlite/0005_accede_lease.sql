-- For leases, fencing tokens and sequences. Rows stay until you delete them.

CREATE TABLE IF NOT EXISTS accede_lease (
    name  TEXT NOT NULL PRIMARY KEY,
    -- The highest token that was given or shown.
    token INTEGER NOT NULL,
    -- NULL: nobody has a lease.
    owner TEXT,
    until INTEGER
) STRICT;

CREATE TABLE IF NOT EXISTS accede_sequence (
    name  TEXT NOT NULL PRIMARY KEY,
    -- The highest number that was handed out.
    taken INTEGER NOT NULL
) STRICT;
