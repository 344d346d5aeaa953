-- For leases, fencing tokens and sequences. Rows stay until you delete them.

CREATE TABLE IF NOT EXISTS accede_lease (
    name  VARBINARY(255) NOT NULL PRIMARY KEY,
    -- The highest token that was given or shown.
    token BIGINT NOT NULL,
    -- NULL: nobody has a lease.
    owner CHAR(36) CHARACTER SET ascii,
    until DATETIME(6)
) ENGINE = InnoDB;

CREATE TABLE IF NOT EXISTS accede_sequence (
    name  VARBINARY(255) NOT NULL PRIMARY KEY,
    -- The highest number that was handed out.
    taken BIGINT NOT NULL
) ENGINE = InnoDB;
