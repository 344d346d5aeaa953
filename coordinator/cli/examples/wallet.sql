-- The wallet service's table.
CREATE TABLE account (owner TEXT PRIMARY KEY, euros BIGINT NOT NULL);
INSERT INTO account VALUES ('ann', 100);
