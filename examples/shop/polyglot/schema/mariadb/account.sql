-- Added to the shop's tables in ../../../account/migrations/mariadb.

-- A welcome offer ends with the customer's first payment. The service deletes the offer, and the
-- database deletes its coupons.
CREATE TABLE welcome_offers (
    user_id BIGINT       PRIMARY KEY,
    made_at TIMESTAMP(6) NOT NULL DEFAULT CURRENT_TIMESTAMP(6)
);

CREATE TABLE coupons (
    code    CHAR(36) PRIMARY KEY DEFAULT (UUID()),
    user_id BIGINT   NOT NULL,
    percent INT      NOT NULL,
    FOREIGN KEY (user_id) REFERENCES welcome_offers (user_id) ON DELETE CASCADE
);

INSERT INTO welcome_offers (user_id)
WITH RECURSIVE users (id) AS (SELECT 1 UNION ALL SELECT id + 1 FROM users WHERE id < 100)
SELECT id FROM users;

INSERT INTO coupons (user_id, percent)
SELECT user_id, percent FROM welcome_offers, (SELECT 5 AS percent UNION SELECT 10) percents;
