CREATE TABLE IF NOT EXISTS accede_log (
  idx    bigint PRIMARY KEY,
  span   bigint NOT NULL,
  kind   smallint NOT NULL,
  chain  char(32) NOT NULL,
  server varchar(200),
  body   bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000,
        toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 1000);

CREATE TABLE IF NOT EXISTS accede_log_snapshot (
  idx    bigint,
  digest char(32),
  part   int,
  body   bytea NOT NULL,
  PRIMARY KEY (idx, digest, part)
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 50,
        toast.autovacuum_vacuum_scale_factor = 0, toast.autovacuum_vacuum_threshold = 1000);

CREATE TABLE IF NOT EXISTS accede_log_instance (
  id     bigint PRIMARY KEY,
  beat   bigint NOT NULL,
  status bytea NOT NULL
) WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 1000);

-- Compression would delay every large append, for rows that are soon deleted.
ALTER TABLE accede_log ALTER body SET STORAGE EXTERNAL;
