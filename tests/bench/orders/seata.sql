-- The tables in which a Seata server keeps its state in database mode, with the indexes that it queries.
CREATE TABLE global_table (
    xid text PRIMARY KEY, transaction_id bigint, status smallint NOT NULL, application_id text,
    transaction_service_group text, transaction_name text, timeout int, begin_time bigint,
    application_data text, gmt_create timestamp, gmt_modified timestamp
);
CREATE INDEX ON global_table (status, gmt_modified);
CREATE INDEX ON global_table (transaction_id);

CREATE TABLE branch_table (
    branch_id bigint PRIMARY KEY, xid text NOT NULL, transaction_id bigint, resource_group_id text,
    resource_id text, branch_type text, status smallint, client_id text, application_data text,
    gmt_create timestamp, gmt_modified timestamp
);
CREATE INDEX ON branch_table (xid);

CREATE TABLE lock_table (
    row_key text PRIMARY KEY, xid text, transaction_id bigint, branch_id bigint NOT NULL, resource_id text,
    table_name text, pk text, status smallint NOT NULL DEFAULT 0, gmt_create timestamp, gmt_modified timestamp
);
CREATE INDEX ON lock_table (status);
CREATE INDEX ON lock_table (branch_id);
CREATE INDEX ON lock_table (xid);

CREATE TABLE distributed_lock (lock_key text PRIMARY KEY, lock_value text NOT NULL, expire bigint NOT NULL);
