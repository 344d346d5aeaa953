-- Added to the shop's tables in ../../../order/migrations/postgres.

-- An order clears the customer's cart. The service deletes the cart, and PostgreSQL deletes its
-- items.
CREATE TABLE carts (
    user_id   bigint      PRIMARY KEY,
    opened_at timestamptz NOT NULL DEFAULT clock_timestamp()
);

CREATE TABLE cart_items (
    user_id bigint NOT NULL REFERENCES carts (user_id) ON DELETE CASCADE,
    product bigint NOT NULL,
    PRIMARY KEY (user_id, product)
);

-- One point for each piece. Written only by the trigger, which changes the same row once for each
-- item of an order.
CREATE TABLE loyalty (
    user_id bigint PRIMARY KEY,
    points  bigint NOT NULL
);

CREATE FUNCTION award_points() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    INSERT INTO loyalty SELECT user_id, NEW.count FROM orders WHERE id = NEW.order_id
    ON CONFLICT (user_id) DO UPDATE SET points = loyalty.points + EXCLUDED.points;
    RETURN NULL;
END $$;

CREATE TRIGGER award_points AFTER INSERT ON order_items
FOR EACH ROW EXECUTE FUNCTION award_points();

INSERT INTO carts SELECT generate_series(1, 100);

INSERT INTO cart_items SELECT user_id, product FROM carts, generate_series(1, 2) product;
