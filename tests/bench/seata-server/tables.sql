-- The columns that Seata 2.0.0 uses with store.mode=db, and an index for each of its queries.
CREATE TABLE global_table (
    xid text PRIMARY KEY, transaction_id bigint, transaction_name text, status smallint NOT NULL,
    begin_time bigint, timeout int, application_id text, transaction_service_group text,
    application_data varchar(2000), gmt_create timestamp, gmt_modified timestamp);
CREATE INDEX ON global_table (transaction_id);
CREATE INDEX ON global_table (status, gmt_modified);

CREATE TABLE branch_table (
    branch_id bigint PRIMARY KEY, xid text NOT NULL, transaction_id bigint, branch_type text,
    status smallint, client_id text, resource_id text, resource_group_id text,
    application_data varchar(2000), gmt_create timestamp, gmt_modified timestamp);
CREATE INDEX ON branch_table (xid);

CREATE TABLE lock_table (
    row_key text PRIMARY KEY, xid text, transaction_id bigint, branch_id bigint NOT NULL,
    status smallint NOT NULL DEFAULT 0, resource_id text, table_name text, pk text,
    gmt_create timestamp, gmt_modified timestamp);
CREATE INDEX ON lock_table (xid);
CREATE INDEX ON lock_table (branch_id);

CREATE TABLE distributed_lock (lock_key text PRIMARY KEY, lock_value text NOT NULL, expire bigint);
