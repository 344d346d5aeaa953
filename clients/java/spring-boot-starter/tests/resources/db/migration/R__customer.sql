CREATE TABLE IF NOT EXISTS from_flyway (id int PRIMARY KEY);
INSERT INTO customer (email) VALUES ('${prefix}flyway');
