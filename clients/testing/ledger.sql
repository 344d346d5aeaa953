-- The tables of the message tests, for PostgreSQL and MariaDB. A sender publishes each version of a balance, and a
-- receiver appends it to the ledger. Nothing there is unique, so a message that takes effect twice shows.
CREATE TABLE balance (id varchar(100) PRIMARY KEY, version int NOT NULL);
CREATE TABLE ledger (id serial PRIMARY KEY, account varchar(100) NOT NULL, version int NOT NULL);
