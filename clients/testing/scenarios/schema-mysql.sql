-- schema.sql for MySQL and MariaDB. They have no deferred triggers, so no commit is slow, and a bad entry fails when it
-- is inserted. Hibernate does that during the commit.
CREATE TABLE entry (id varchar(100) PRIMARY KEY, CHECK (id NOT LIKE 'bad%'));
CREATE TABLE account (id varchar(100) PRIMARY KEY, balance int NOT NULL);

-- Like a sequence, this engine does not roll back.
CREATE TABLE attempt (count int NOT NULL) ENGINE = MEMORY;
INSERT INTO attempt VALUES (0);

DELIMITER $$
CREATE FUNCTION conflict_once() RETURNS int MODIFIES SQL DATA
BEGIN
  UPDATE attempt SET count = count + 1;
  IF (SELECT count FROM attempt) = 1 THEN
    SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213, MESSAGE_TEXT = 'the first attempt meets a deadlock';
  END IF;
  RETURN 0;
END $$
