SELECT unit_price FROM stock WHERE product = ?
UPDATE stock SET count = count - ? WHERE product = ?
UPDATE districts SET orders = orders + 1 WHERE district = ?
INSERT INTO orders (id, reference, user_id, paid) VALUES (?, ?, ?, ?)
INSERT INTO order_items (order_id, position, product, count) VALUES (?, ?, ?, ?)
UPDATE accounts SET balance = balance - ? WHERE user_id = ?
SELECT count(*) FROM orders WHERE id = ?
SELECT balance FROM accounts WHERE user_id = ?
