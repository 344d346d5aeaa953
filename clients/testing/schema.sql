-- The tables that the packages' tests write to. Their cascades and triggers change rows that no statement names.
CREATE TABLE customer (id serial PRIMARY KEY, email text NOT NULL UNIQUE, orders int NOT NULL DEFAULT 0,
                       updated timestamptz NOT NULL DEFAULT now());
CREATE TABLE orders (id serial PRIMARY KEY, total int NOT NULL, twice int GENERATED ALWAYS AS (2 * total) STORED,
                     customer_id int NOT NULL REFERENCES customer ON DELETE CASCADE ON UPDATE CASCADE);
CREATE TABLE line (id serial PRIMARY KEY, order_id int REFERENCES orders ON DELETE CASCADE, data jsonb);
CREATE TABLE note (id serial PRIMARY KEY, customer_id int REFERENCES customer ON DELETE SET NULL ON UPDATE CASCADE);
CREATE TABLE audit (id bigserial PRIMARY KEY, op text, old jsonb, new jsonb);

INSERT INTO customer (email, orders) SELECT 'c' || n, 2 FROM generate_series(1, 20) n;
INSERT INTO orders (customer_id, total) SELECT id, 10 * n FROM customer, generate_series(1, 2) n;
INSERT INTO line (order_id, data) SELECT id, '{"a": 1}' FROM orders;
INSERT INTO note (customer_id) SELECT id FROM customer;

CREATE FUNCTION touch() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN NEW.updated := clock_timestamp(); RETURN NEW; END $$;
CREATE TRIGGER touch BEFORE UPDATE OF email ON customer FOR EACH ROW EXECUTE FUNCTION touch();
CREATE FUNCTION audit() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = '' AS $$
BEGIN INSERT INTO public.audit (op, old, new) VALUES (TG_OP, to_jsonb(OLD), to_jsonb(NEW)); RETURN NULL; END $$;
CREATE TRIGGER audit AFTER INSERT OR UPDATE OR DELETE ON customer FOR EACH ROW EXECUTE FUNCTION audit();
CREATE CONSTRAINT TRIGGER audit AFTER DELETE ON line INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION audit();
CREATE FUNCTION count_orders() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
  UPDATE customer SET orders = orders + CASE TG_OP WHEN 'INSERT' THEN 1 ELSE -1 END
  WHERE id = coalesce(NEW.customer_id, OLD.customer_id);
  RETURN NULL;
END $$;
CREATE TRIGGER count_orders AFTER INSERT OR DELETE ON orders FOR EACH ROW EXECUTE FUNCTION count_orders();
