-- The table that Seata's library needs in each database. It names the sequence.
CREATE TABLE undo_log (
    id            serial PRIMARY KEY,
    branch_id     bigint,
    xid           varchar(128),
    context       varchar(128),
    rollback_info bytea,
    log_status    int,
    log_created   timestamp,
    log_modified  timestamp,
    UNIQUE (xid, branch_id)
);
