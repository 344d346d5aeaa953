-- The table that DTM's SDK needs in each database. The SDK names the constraint.
CREATE TABLE barrier (
    trans_type varchar(45),
    gid        varchar(128),
    branch_id  varchar(128),
    op         varchar(45),
    barrier_id varchar(45),
    reason     varchar(45),
    CONSTRAINT uniq_barrier UNIQUE (gid, branch_id, op, barrier_id)
);
