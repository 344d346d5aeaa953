-- Added to the shop's tables in ../../../order/migrations/mariadb.

-- An order clears the customer's cart. The service deletes the cart, and the database deletes its
-- items.
CREATE TABLE carts (
    user_id   BIGINT       PRIMARY KEY,
    opened_at TIMESTAMP(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6)
);

CREATE TABLE cart_items (
    user_id BIGINT NOT NULL,
    product BIGINT NOT NULL,
    PRIMARY KEY (user_id, product),
    FOREIGN KEY (user_id) REFERENCES carts (user_id) ON DELETE CASCADE
);

INSERT INTO carts (user_id)
WITH RECURSIVE users (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM users WHERE id < 100)
SELECT id FROM users;

INSERT INTO cart_items SELECT user_id, product FROM carts, (SELECT 1 AS product UNION SELECT 2) products;
