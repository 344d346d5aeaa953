-- Added to the shop's tables in ../../../stock/migrations/postgres.

-- Customers watch products until they buy them. The service deletes the watch, and PostgreSQL
-- deletes its alerts.
CREATE TABLE watches (
    id      bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    user_id bigint NOT NULL,
    product bigint NOT NULL,
    UNIQUE (user_id, product)
);

CREATE TABLE alerts (
    watch_id bigint NOT NULL REFERENCES watches (id) ON DELETE CASCADE,
    event    text   NOT NULL,
    PRIMARY KEY (watch_id, event)
);

-- Written only by the trigger.
CREATE TABLE movements (
    id      bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    product bigint NOT NULL,
    change  bigint NOT NULL
);

CREATE FUNCTION record_movement() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO movements (product, change) VALUES (NEW.product, NEW.count - OLD.count);
    RETURN NULL;
END $$;

CREATE TRIGGER record_movement AFTER UPDATE OF count ON stock
FOR EACH ROW EXECUTE FUNCTION record_movement();

INSERT INTO watches (user_id, product)
SELECT user_id, product FROM generate_series(1, 100) user_id, generate_series(1, 4) product;

INSERT INTO alerts SELECT id, event FROM watches, unnest(ARRAY['price drop', 'low stock']) event;
