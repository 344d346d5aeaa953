-- Added to the shop's tables in ../../../stock/migrations/mariadb.

-- Customers watch products until they buy them. The service deletes the watch, and the database
-- deletes its alerts.
CREATE TABLE watches (
    id      BIGINT AUTO_INCREMENT PRIMARY KEY,
    user_id BIGINT NOT NULL,
    product BIGINT NOT NULL,
    UNIQUE (user_id, product)
);

CREATE TABLE alerts (
    watch_id BIGINT      NOT NULL,
    event    VARCHAR(20) NOT NULL,
    PRIMARY KEY (watch_id, event),
    FOREIGN KEY (watch_id) REFERENCES watches (id) ON DELETE CASCADE
);

INSERT INTO watches (user_id, product)
WITH RECURSIVE numbers (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < 100)
SELECT users.n, products.n FROM numbers users, numbers products WHERE products.n <= 4;

INSERT INTO alerts SELECT id, event FROM watches, (SELECT 'price drop' AS event UNION SELECT 'low stock') events;
