-- The tables of the scenarios. An entry's id decides how its commit goes, which makes each race certain.
CREATE TABLE entry (id text PRIMARY KEY);
CREATE TABLE account (id text PRIMARY KEY, balance int NOT NULL);

CREATE FUNCTION add_entry(text) RETURNS void LANGUAGE sql AS 'INSERT INTO entry VALUES ($1)';

CREATE FUNCTION commit_entry() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  IF NEW.id ~ '^(slow|bad)' THEN
    PERFORM pg_sleep(0.3);
  END IF;
  IF NEW.id ~ '^bad' THEN
    RAISE check_violation USING MESSAGE = 'this entry fails at the commit';
  END IF;
  RETURN NULL;
END $$;
CREATE CONSTRAINT TRIGGER commit_entry AFTER INSERT ON entry INITIALLY DEFERRED
  FOR EACH ROW EXECUTE FUNCTION commit_entry();

CREATE SEQUENCE attempt;
CREATE FUNCTION conflict_once() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
  IF nextval('attempt') = 1 THEN
    RAISE serialization_failure;
  END IF;
END $$;
