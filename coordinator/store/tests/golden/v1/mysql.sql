CREATE TABLE IF NOT EXISTS accede_log (
  idx    bigint NOT NULL PRIMARY KEY,
  span   bigint NOT NULL,
  kind   smallint NOT NULL,
  chain  char(32) NOT NULL,
  server varchar(200),
  body   longblob NOT NULL
) ENGINE = InnoDB CHARACTER SET ascii;

CREATE TABLE IF NOT EXISTS accede_log_snapshot (
  idx    bigint NOT NULL,
  digest char(32) NOT NULL,
  part   int NOT NULL,
  body   longblob NOT NULL,
  PRIMARY KEY (idx, digest, part)
) ENGINE = InnoDB CHARACTER SET ascii;

CREATE TABLE IF NOT EXISTS accede_log_instance (
  id     bigint NOT NULL PRIMARY KEY,
  beat   bigint NOT NULL,
  status longblob NOT NULL
) ENGINE = InnoDB CHARACTER SET ascii;
