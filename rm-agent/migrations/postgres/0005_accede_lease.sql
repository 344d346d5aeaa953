-- For leases, fencing tokens and sequences. Rows stay until you delete them.

CREATE TABLE IF NOT EXISTS accede_lease (
    name  text NOT NULL PRIMARY KEY,
    -- The highest token that was given or shown.
    token bigint NOT NULL,
    -- NULL: nobody has a lease.
    owner uuid,
    until timestamptz
);

CREATE TABLE IF NOT EXISTS accede_sequence (
    name  text NOT NULL PRIMARY KEY,
    -- The highest number that was handed out.
    taken bigint NOT NULL
);
