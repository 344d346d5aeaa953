//! The kinds of statement that AT treats differently on MySQL than on MariaDB.

use super::{
    Shape,
    ShapeResult::{Refused, Runs, Undone},
};

/// The name of a kind of statement in MariaDB's list, and the entries that replace it for MySQL.
pub(super) const REPLACEMENTS: &[(&str, &[Shape])] = &[
    (
        "INSERT whose keys are expressions, computed defaults, ENUM, FLOAT …",
        &[
            (
                "INSERT whose keys are expressions, ENUM or SET",
                Undone,
                &[
                    "INSERT INTO stock (product) VALUES (FLOOR(4.2)), (CHAR_LENGTH('12345'))",
                    "INSERT INTO made VALUES (UUID(), 1)",
                    "INSERT INTO moods VALUES ('ok', 1)",
                ],
            ),
            (
                "INSERT whose keys are computed defaults, FLOAT, DOUBLE, BIT or YEAR",
                Refused,
                &["INSERT INTO made (v) VALUES (1)"],
            ),
        ],
    ),
    (
        "INSERT … SELECT",
        &[(
            "INSERT … SELECT in any form",
            Refused,
            &[
                "INSERT INTO orders (note) SELECT code FROM stock",
                "INSERT INTO stock (product) SELECT id + 10 FROM orders",
                "INSERT IGNORE INTO stock (product) SELECT id FROM orders",
                "INSERT INTO stock (product) SELECT id FROM orders ON DUPLICATE KEY UPDATE count = 1",
            ],
        )],
    ),
    (
        "INSERT IGNORE",
        &[(
            "INSERT IGNORE … VALUES",
            Undone,
            &[
                "INSERT IGNORE INTO stock (product) VALUES (1), (9)",
                "INSERT IGNORE INTO orders (note) VALUES ('x')",
            ],
        )],
    ),
    (
        "INSERT … ON DUPLICATE KEY UPDATE, with VALUES or SELECT",
        &[(
            "INSERT … VALUES … ON DUPLICATE KEY UPDATE, with or without a row alias",
            Undone,
            &[
                "INSERT INTO stock (product, code) VALUES (1, 'x'), (8, 'b'), (9, 'c') ON DUPLICATE KEY UPDATE count = count + 1",
                "INSERT INTO stock (product, count) VALUES (1, 4) AS new ON DUPLICATE KEY UPDATE count = stock.count + new.count",
                "INSERT INTO orders (id, note) VALUES (1, 'x') ON DUPLICATE KEY UPDATE id = VALUES(id), note = VALUES(note)",
                "INSERT INTO orders (id, note) VALUES (1, 'x') ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id), note = 'z'",
            ],
        )],
    ),
    (
        "REPLACE … VALUES",
        &[(
            "REPLACE … VALUES",
            Undone,
            &[
                "REPLACE INTO stock (product, code) VALUES (1, 'b'), (9, 'c')",
                "REPLACE INTO stock SET product = 3, count = 7",
                "REPLACE INTO moods VALUES ('sad', 5), ('ok', 1)",
            ],
        )],
    ),
    (
        "INSERT … RETURNING, with any keys",
        &[(
            "RETURNING",
            Refused,
            &[
                "INSERT INTO orders (note) VALUES ('x') RETURNING id",
                "DELETE FROM stock RETURNING code",
            ],
        )],
    ),
    ("INSERT IGNORE … RETURNING", &[]),
    (
        "DELETE, with or without RETURNING",
        &[(
            "DELETE",
            Undone,
            &["DELETE FROM stock", "DELETE FROM months WHERE v > 1"],
        )],
    ),
    (
        "SELECT, including FOR UPDATE or LOCK IN SHARE MODE, also with joins (NOWAIT, SKIP LOCKED, WAIT n)",
        &[(
            "SELECT, including FOR UPDATE or FOR SHARE, also with joins (OF, NOWAIT, SKIP LOCKED)",
            Runs,
            &[
                "SELECT * FROM stock JOIN orders ON id = product",
                "SELECT * FROM stock WHERE product = 1 FOR UPDATE",
                "SELECT count FROM stock AS s LOCK IN SHARE MODE",
                "SELECT count FROM stock FOR UPDATE NOWAIT",
                "SELECT * FROM stock JOIN orders ON id = product FOR SHARE OF stock",
            ],
        )],
    ),
    (
        "INSERT … SELECT that supplies AUTO_INCREMENT keys, without RETURNING",
        &[(
            "INSERT IGNORE that supplies the AUTO_INCREMENT key in only some rows",
            Refused,
            &["INSERT IGNORE INTO orders VALUES (NULL, 'x'), (9, 'y')"],
        )],
    ),
    (
        "a table that uses MyISAM, Aria …",
        &[(
            "a table that uses MyISAM …",
            Refused,
            &["DELETE FROM old_engine"],
        )],
    ),
    ("a system-versioned table, a sequence", &[]),
];
