CREATE TABLE t (id int PRIMARY KEY, n int DEFAULT 0);
CREATE TABLE child (
    id serial PRIMARY KEY,
    t int REFERENCES t DEFERRABLE INITIALLY DEFERRED,
    u int UNIQUE DEFERRABLE
);
CREATE TABLE stamped (id int PRIMARY KEY, at timestamptz DEFAULT now());
CREATE TABLE keyless (id int);
CREATE SEQUENCE numbers;

CREATE FUNCTION put(id int) RETURNS int LANGUAGE sql AS 'INSERT INTO t VALUES (id) RETURNING id';
CREATE FUNCTION setting(name text) RETURNS text
    RETURN coalesce(nullif(current_setting(name, true), ''), '-');
CREATE FUNCTION enter(who text) RETURNS text RETURN set_config('my.user', who, false);
CREATE FUNCTION enter_locally(who text) RETURNS text RETURN set_config('my.tenant', who, true);
CREATE FUNCTION set_computed(name text, value text) RETURNS text
    RETURN set_config('computed.' || name, value, false);
CREATE FUNCTION conflict() RETURNS void LANGUAGE plpgsql
    AS $$ BEGIN RAISE serialization_failure; END $$;
CREATE FUNCTION scratch() RETURNS void LANGUAGE plpgsql
    AS $$ BEGIN CREATE TEMP TABLE scratch (id int); END $$;

CREATE TABLE job (id int PRIMARY KEY);
CREATE FUNCTION announce() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN PERFORM pg_notify('jobs', NEW.id::text); RETURN NULL; END $$;
CREATE TRIGGER announce AFTER INSERT ON job FOR EACH ROW EXECUTE FUNCTION announce();

CREATE TABLE document (owner text PRIMARY KEY);
INSERT INTO document VALUES ('ann'), ('bob');
ALTER TABLE document ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON document USING (owner = setting('my.user'));

GRANT SELECT ON ALL TABLES IN SCHEMA public TO held_reader, held_stranger;
