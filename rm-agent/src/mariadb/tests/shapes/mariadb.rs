//! Every kind of statement, with whether AT undoes it, just runs it or refuses it on MariaDB.

use super::{
    Shape,
    ShapeResult::{Refused, Runs, Undone},
};

pub(super) const SHAPES: &[Shape] = &[
    (
        "INSERT of one or more rows whose keys are constants or parameters",
        Undone,
        &[
            "INSERT INTO stock (product, count) VALUES (7, 1), (8, 2)",
            "INSERT INTO stock SET product = 7, code = UPPER('x')",
            "INSERT INTO months VALUES (9, '2026-03-01', 1)",
        ],
    ),
    (
        "INSERT with an AUTO_INCREMENT key",
        Undone,
        &[
            "INSERT INTO orders (note) VALUES ('x'), ('y')",
            "INSERT INTO orders VALUES (NULL, 'x')",
            "INSERT INTO orders () VALUES ()",
            "INSERT orders () VALUES ()",
            "INSERT INTO orders VALUES (NULL, 'x'), (99, 'y')",
        ],
    ),
    (
        "INSERT whose keys are expressions, computed defaults, ENUM, FLOAT …",
        Undone,
        &[
            "INSERT INTO stock (product) VALUES (FLOOR(4.2)), (CHAR_LENGTH('12345'))",
            "INSERT INTO made (v) VALUES (1)",
            "INSERT INTO moods VALUES ('ok', 1)",
        ],
    ),
    (
        "INSERT … SELECT",
        Undone,
        &[
            "INSERT INTO orders (note) SELECT code FROM stock",
            "INSERT INTO stock (product) SELECT id + 10 FROM orders",
        ],
    ),
    (
        "INSERT IGNORE",
        Undone,
        &[
            "INSERT IGNORE INTO stock (product) VALUES (1), (9)",
            "INSERT IGNORE INTO orders (note) VALUES ('x')",
            "INSERT IGNORE INTO stock (product, code) SELECT id + 2, 'a' FROM orders UNION SELECT 8, 'h'",
        ],
    ),
    (
        "INSERT … ON DUPLICATE KEY UPDATE, with VALUES or SELECT",
        Undone,
        &[
            "INSERT INTO stock (product, code) VALUES (1, 'x'), (8, 'b'), (9, 'c') ON DUPLICATE KEY UPDATE count = count + 1",
            "INSERT INTO stock (product) SELECT id FROM orders ON DUPLICATE KEY UPDATE count = VALUES(product)",
            "INSERT INTO stock (product) VALUES (1) ON DUPLICATE KEY UPDATE product = 9 RETURNING product",
            "INSERT INTO orders (id, note) VALUES (1, 'x') ON DUPLICATE KEY UPDATE note = 'y'",
            "INSERT INTO orders (id, note) VALUES (1, 'x') ON DUPLICATE KEY UPDATE id = VALUES(id), note = VALUES(note)",
            "INSERT INTO orders (id, note) VALUES (1, 'x') ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id), note = 'z'",
        ],
    ),
    (
        "REPLACE … VALUES",
        Undone,
        &[
            "REPLACE INTO stock (product, code) VALUES (1, 'b'), (9, 'c')",
            "REPLACE INTO stock SET product = 3, count = 7",
            "REPLACE INTO moods VALUES ('sad', 5), ('ok', 1)",
            "REPLACE INTO orders (id, note) VALUES (1, 'x') RETURNING note",
        ],
    ),
    (
        "INSERT … RETURNING, with any keys",
        Undone,
        &[
            "INSERT INTO made (v) VALUES (1) RETURNING id",
            "INSERT INTO moods VALUES ('ok', 1) RETURNING mood",
            "INSERT INTO orders (note) SELECT code FROM stock RETURNING id",
        ],
    ),
    (
        "INSERT IGNORE … RETURNING",
        Undone,
        &["INSERT IGNORE INTO stock (product) VALUES (1), (9) RETURNING product"],
    ),
    (
        "UPDATE with expressions and subqueries",
        Undone,
        &[
            "UPDATE stock USE INDEX (PRIMARY) SET count = 5 WHERE product = 1",
            "UPDATE stock SET count = count + (SELECT COUNT(*) FROM orders) WHERE code IS NOT NULL",
            "UPDATE stock AS s SET count = 0 WHERE product IN (SELECT id FROM orders)",
        ],
    ),
    (
        "UPDATE of the primary key from constants, parameters and columns",
        Undone,
        &[
            "UPDATE stock SET product = 9 WHERE product = 1",
            "UPDATE stock SET count = 1, product = product + 10 ORDER BY product DESC",
            "UPDATE made SET id = 'x'",
            "UPDATE months SET month = '2026-07-01', id = 8 - id",
        ],
    ),
    (
        "UPDATE or DELETE with a join that writes one table",
        Undone,
        &[
            "UPDATE stock AS s JOIN orders ON id = product AND note > 'm' SET s.count = id + 5, s.code = note",
            "UPDATE orders LEFT JOIN stock ON product = id + 1 SET orders.note = 'x' WHERE code = 'b'",
            "DELETE s FROM orders LEFT JOIN stock AS s ON s.product >= id WHERE s.count > 5",
            "DELETE FROM stock USING stock JOIN orders ON id = product",
            "UPDATE orders, stock SET stock.count = id WHERE id = product",
            "UPDATE stock s JOIN orders o ON id = product SET `Count` = 1, s.code = note",
            "DELETE FROM stock USING orders, stock WHERE id = product",
        ],
    ),
    (
        "UPDATE, DELETE or plain INSERT through a view of one table",
        Undone,
        &[
            "UPDATE seen SET count = 1",
            "DELETE FROM seen",
            "INSERT INTO seen VALUES (9, 1)",
        ],
    ),
    (
        "UPDATE and DELETE with ORDER BY and LIMIT",
        Undone,
        &[
            "UPDATE stock SET count = 1 ORDER BY count DESC LIMIT 1",
            "DELETE FROM stock ORDER BY product LIMIT 2",
        ],
    ),
    (
        "DELETE, with or without RETURNING",
        Undone,
        &[
            "DELETE FROM stock",
            "DELETE FROM months WHERE v > 1 RETURNING id",
        ],
    ),
    (
        "SELECT, including FOR UPDATE or LOCK IN SHARE MODE, also with joins (NOWAIT, SKIP LOCKED, WAIT n)",
        Runs,
        &[
            "SELECT * FROM stock JOIN orders ON id = product",
            "SELECT * FROM stock WHERE product = 1 FOR UPDATE",
            "SELECT count FROM stock AS s LOCK IN SHARE MODE",
            "SELECT count FROM stock FOR UPDATE WAIT 1",
            "SELECT * FROM stock JOIN orders ON id = product FOR UPDATE",
        ],
    ),
    (
        "FOR UPDATE with aggregates, GROUP BY or DISTINCT, or in a subquery",
        Runs,
        &[
            "SELECT MAX(id) FROM orders FOR UPDATE",
            "SELECT COUNT(*) FROM seen GROUP BY count FOR UPDATE",
            "SELECT * FROM (SELECT * FROM stock FOR UPDATE) s",
        ],
    ),
    (
        "reading a view, or calling a stored function that only reads",
        Runs,
        &["SELECT * FROM seen", "SELECT computes(1)"],
    ),
    (
        "a foreign key that changes other rows (CASCADE, SET NULL)",
        Undone,
        &[
            "DELETE FROM parent WHERE id = 1",
            "UPDATE parent SET code = 3 WHERE id = 2",
        ],
    ),
    (
        "a table with a unique index over NOT NULL columns instead of a primary key",
        Undone,
        &["INSERT INTO links VALUES (1, 2)"],
    ),
    (
        "SAVEPOINT, ROLLBACK TO, RELEASE SAVEPOINT; `AtTransaction::begin`",
        Runs,
        &["SAVEPOINT one"],
    ),
    (
        "REPLACE … SELECT",
        Refused,
        &["REPLACE INTO stock (product) SELECT id FROM orders"],
    ),
    (
        "INSERT … SELECT that supplies AUTO_INCREMENT keys, without RETURNING",
        Refused,
        &["INSERT INTO orders (id, note) SELECT product, code FROM stock"],
    ),
    (
        "INSERT IGNORE … ON DUPLICATE KEY UPDATE",
        Refused,
        &["INSERT IGNORE INTO stock (product) VALUES (1) ON DUPLICATE KEY UPDATE count = 1"],
    ),
    (
        "UPDATE of the primary key from a function, a subquery or a column assigned earlier",
        Refused,
        &[
            "UPDATE stock SET product = FLOOR(RAND() * 100) + 50",
            "UPDATE stock SET product = (SELECT MAX(id) FROM orders) + 9 WHERE product = 1",
            "UPDATE stock SET count = 8, product = count WHERE product = 1",
            "UPDATE moods SET mood = 'ok'",
        ],
    ),
    (
        "UPDATE whose condition reads a variable that it assigns",
        Refused,
        &["UPDATE stock SET count = (@n := @n + 1) WHERE @n < 2"],
    ),
    (
        "FOUND_ROWS() in an UPDATE or DELETE",
        Refused,
        &["UPDATE stock SET count = FOUND_ROWS()"],
    ),
    (
        "UPDATE … ORDER BY with a parameter",
        Refused,
        &["UPDATE stock SET count = 2 ORDER BY count + ?"],
    ),
    (
        "UPDATE or DELETE with a join that writes several tables",
        Refused,
        &[
            "UPDATE stock JOIN orders ON id = product SET stock.count = 1, orders.note = 'x'",
            "UPDATE stock, orders SET count = 1, note = 'x'",
            "UPDATE stock a JOIN stock b USING (product) SET count = 1",
            "DELETE stock, orders FROM stock JOIN orders ON id = product",
            "UPDATE stock JOIN orders ON id = product SET stock.product = 9",
        ],
    ),
    (
        "UPDATE IGNORE, DELETE IGNORE",
        Refused,
        &[
            "UPDATE IGNORE stock SET count = 1",
            "DELETE IGNORE FROM stock",
        ],
    ),
    (
        "a table with neither a primary key nor a unique index over NOT NULL columns",
        Refused,
        &["INSERT INTO no_key VALUES (1)"],
    ),
    (
        "a table that uses MyISAM, Aria …",
        Refused,
        &["DELETE FROM old_engine", "DELETE FROM aria"],
    ),
    (
        "a system-versioned table, a sequence",
        Refused,
        &["DELETE FROM versioned", "DELETE FROM numbers"],
    ),
    (
        "a table with a trigger that the statement or its undo fires",
        Refused,
        &["UPDATE watched SET v = 2"],
    ),
    (
        "writing or locking through other views",
        Refused,
        &["DELETE FROM codes", "SELECT * FROM codes FOR UPDATE"],
    ),
    (
        "a function that may write or lock, also in a view",
        Refused,
        &[
            "SELECT writes()",
            "SELECT * FROM calling",
            "UPDATE stock SET count = GET_LOCK('x', 0)",
        ],
    ),
    (
        "a table in another database",
        Refused,
        &["DELETE FROM mysql.plugin"],
    ),
    (
        "undo_log and accede_meta",
        Refused,
        &["DELETE FROM undo_log"],
    ),
    (
        "SELECT … INTO; WITH or EXPLAIN ANALYZE before a write",
        Refused,
        &[
            "SELECT 1 INTO @x",
            "WITH w AS (SELECT 1) DELETE FROM stock",
            "EXPLAIN ANALYZE DELETE FROM stock",
        ],
    ),
    (
        "FOR UPDATE on a derived table, or in a subquery next to other tables",
        Refused,
        &[
            "SELECT * FROM stock JOIN (SELECT 1) d FOR UPDATE",
            "SELECT * FROM orders, (SELECT * FROM stock FOR UPDATE) s",
        ],
    ),
    (
        "several statements in one query with parameters",
        Refused,
        &["DELETE FROM stock; DELETE FROM orders"],
    ),
    (
        "an executable comment",
        Refused,
        &["/*! DELETE FROM stock */"],
    ),
    (
        "COMMIT, ROLLBACK, BEGIN …",
        Refused,
        &["COMMIT", "START TRANSACTION", "ROLLBACK"],
    ),
    ("TRUNCATE", Refused, &["TRUNCATE stock"]),
    (
        "CREATE, ALTER, DROP, RENAME",
        Refused,
        &["ALTER TABLE stock ADD x INT", "DROP TABLE stock"],
    ),
    ("LOCK TABLES", Refused, &["LOCK TABLES stock WRITE"]),
    ("SET, USE", Refused, &["SET autocommit = 1", "USE mysql"]),
    (
        "LOAD DATA",
        Refused,
        &["LOAD DATA INFILE 'x' INTO TABLE stock"],
    ),
    ("ROW_COUNT()", Refused, &["SELECT ROW_COUNT()"]),
    (
        "PREPARE, EXECUTE",
        Refused,
        &["PREPARE s FROM 'DELETE FROM stock'"],
    ),
    (
        "CALL, DO, XA, HANDLER, GRANT, FLUSH, ANALYZE …",
        Refused,
        &[
            "CALL p()",
            "DO writes()",
            "XA START 'x'",
            "FLUSH TABLES",
            "ANALYZE TABLE stock",
        ],
    ),
];
