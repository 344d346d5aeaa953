//! Upsert scenarios as applications write them.

/// A statement and its parameters.
pub(super) type SqlWithParameters = (&'static str, &'static [&'static str]);

pub(super) struct Scenario {
    pub(super) name: &'static str,
    /// The SQL that creates the table `t`.
    pub(super) setup: &'static str,
    pub(super) statements: &'static [SqlWithParameters],
}

pub(super) const SCENARIOS: &[Scenario] = &[
    Scenario {
        name: "get or create a tag",
        setup: "CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, name VARCHAR(20) UNIQUE, n INT);
                INSERT INTO t VALUES (7, 'old', 1)",
        statements: &[
            ("INSERT INTO t VALUES (-5, 'below', 1)", &[]),
            (
                "INSERT INTO t (name) VALUES (?) ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id)",
                &["old"],
            ),
            (
                "INSERT INTO t (name) VALUES (?) ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id)",
                &["new"],
            ),
            (
                "INSERT INTO t (name, n) VALUES (?, 1), (?, 1), (?, 1) \
                 ON DUPLICATE KEY UPDATE id = LAST_INSERT_ID(id), n = n + 1",
                &["newer", "old", "newest"],
            ),
        ],
    },
    Scenario {
        name: "save old and new children",
        setup: "CREATE TABLE t (id BIGINT UNSIGNED PRIMARY KEY AUTO_INCREMENT, name VARCHAR(20));
                INSERT INTO t VALUES (1, 'a'), (2, 'b'), (7, 'c')",
        statements: &[
            (
                "INSERT INTO t (name, id) VALUES (?, ?), (?, DEFAULT) ON DUPLICATE KEY UPDATE id = id",
                &["a", "1", "d"],
            ),
            (
                "INSERT INTO t (name, id) VALUES (?, DEFAULT), (?, ?), (?, DEFAULT), (?, ?), (?, DEFAULT) \
                 ON DUPLICATE KEY UPDATE name = CONCAT(VALUES(name), ?)",
                &["e", "f", "2", "g", "h", "4", "i", "!"],
            ),
            (
                "INSERT INTO t (name, id) VALUES (?, ?), (?, NULL), (?, ?), (?, DEFAULT), (?, 90)",
                &["j", "40", "k", "l", "5", "m", "n"],
            ),
        ],
    },
    Scenario {
        name: "count words, one of them twice",
        setup: "CREATE TABLE t (word VARCHAR(20) PRIMARY KEY, n INT NOT NULL);
                INSERT INTO t VALUES ('the', 5), ('and', 3)",
        statements: &[
            (
                "INSERT INTO t VALUES (?, 1), (?, 1), (?, 1), (?, 1) \
                 ON DUPLICATE KEY UPDATE n = n + VALUES(n)",
                &["the", "cat", "The", "cat"],
            ),
            (
                "INSERT INTO t VALUES ('dog', 1), ('and', 1) ON DUPLICATE KEY UPDATE n = t.n + ?",
                &["2"],
            ),
        ],
    },
    Scenario {
        name: "an ORM that assigns every column, the key too",
        setup: "CREATE TABLE t (id BIGINT PRIMARY KEY AUTO_INCREMENT, mail VARCHAR(40) UNIQUE,
                  age INT, changed DATETIME DEFAULT '2020-01-01' ON UPDATE CURRENT_TIMESTAMP);
                INSERT INTO t (id, mail, age) VALUES (1, 'a@x', 1), (2, 'b@x', 2), (3, 'c@x', 3)",
        statements: &[
            (
                "INSERT INTO t (id, mail, age, changed) \
                 VALUES (1, 'a@x', 9, '2021-01-01'), (8, 'h@x', 8, '2021-01-01') \
                 ON DUPLICATE KEY UPDATE id = VALUES(id), mail = VALUES(mail), age = VALUES(age), \
                 changed = VALUES(changed)",
                &[],
            ),
            // This row conflicts on `mail`, not on its primary key.
            (
                "INSERT INTO t (id, mail, age, changed) VALUES (?, ?, 7, '2021-01-01') \
                 ON DUPLICATE KEY UPDATE changed = VALUES(changed), age = VALUES(age)",
                &["5", "b@x"],
            ),
        ],
    },
    Scenario {
        name: "a shopping cart with a key of two columns",
        setup: "CREATE TABLE t (customer INT, product BINARY(4), n DECIMAL(9, 2),
                  PRIMARY KEY (customer, product));
                INSERT INTO t VALUES (1, 'a', 1), (1, 'b', 1), (2, 'a', 1)",
        statements: &[
            (
                "INSERT INTO t (n, product, customer) VALUES (?, ?, 1), (2.5, ?, 1) \
                 ON DUPLICATE KEY UPDATE n = n + VALUES(n)",
                &["1.25", "b", "c"],
            ),
            (
                "INSERT IGNORE INTO t VALUES (1, 'a', 9), (2, 'b', 9), (3, 'a', 9), (2, 'b', 8)",
                &[],
            ),
            ("REPLACE INTO t VALUES (1, 'a', 4), (4, 'a', 4)", &[]),
        ],
    },
    Scenario {
        name: "places in latin1",
        setup: "CREATE TABLE t (name VARCHAR(20) CHARACTER SET latin1 PRIMARY KEY,
                  mayor VARCHAR(20) CHARACTER SET latin1, note TEXT);
                INSERT INTO t VALUES ('Zürich', 'Möller', 'größer')",
        statements: &[
            (
                "INSERT INTO t VALUES (?, ?, 'ß'), (?, ?, 'é') \
                 ON DUPLICATE KEY UPDATE mayor = VALUES(mayor), note = CONCAT(t.note, VALUES(note))",
                &["Zürich", "Ägidius", "Köln", "Jörg"],
            ),
            (
                "INSERT IGNORE INTO t (name, mayor) VALUES (?, 'ä'), (?, 'ö')",
                &["Köln", "Düren"],
            ),
            ("REPLACE INTO t (name, mayor) VALUES (?, ?)", &["Zürich", "é"]),
        ],
    },
    Scenario {
        name: "defaults that are expressions, and a trigger",
        setup: "CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, code INT UNIQUE, v INT,
                  made VARCHAR(20) DEFAULT (CONCAT('n', 1 + 1)), changes INT NOT NULL DEFAULT 0);
                CREATE TRIGGER made BEFORE INSERT ON t FOR EACH ROW SET NEW.changes = NEW.v;
                INSERT INTO t (code, v) VALUES (1, 1), (2, 2)",
        statements: &[
            ("INSERT INTO t (code, v) VALUES (3, 3), (4, 4)", &[]),
            (
                "INSERT INTO t (code, v) VALUES (1, 5), (5, 5), (5, 6), (6, 6) \
                 ON DUPLICATE KEY UPDATE v = VALUES(v)",
                &[],
            ),
            ("INSERT IGNORE INTO t (code, v) VALUES (1, 7), (7, 7), (2, 7), (8, 7)", &[]),
        ],
    },
    Scenario {
        name: "seats that people may have taken already",
        setup: "CREATE TABLE t (id INT PRIMARY KEY, seat INT UNIQUE, who VARCHAR(20));
                INSERT INTO t VALUES (1, 11, 'ann'), (2, 12, 'bob')",
        statements: &[
            ("INSERT IGNORE INTO t VALUES (3, 13, 'cid'), (4, 14, 'dan')", &[]),
            ("INSERT IGNORE INTO t VALUES (1, 21, 'eve'), (2, 22, 'eve')", &[]),
            (
                "INSERT IGNORE INTO t VALUES (5, 11, 'eve'), (6, 16, 'eve'), (7, 16, 'eve'), (1, 1, '')",
                &[],
            ),
            (
                "INSERT INTO t VALUES (8, 18, 'flo'), (9, 18, 'gus'), (10, 12, 'hal') \
                 ON DUPLICATE KEY UPDATE who = CONCAT(who, '+', VALUES(who))",
                &[],
            ),
        ],
    },
    Scenario {
        name: "settings that may be NULL, and stay as they are",
        setup: "CREATE TABLE t (name VARCHAR(20) PRIMARY KEY, value TEXT, kind ENUM('a', 'b'), bits BIT(3));
                INSERT INTO t VALUES ('x', NULL, 'a', 5), ('y', '', NULL, NULL)",
        statements: &[
            ("INSERT INTO t SET name = 'x', kind = 'b' ON DUPLICATE KEY UPDATE value = NULL", &[]),
            (
                "INSERT INTO t SET name = 'y', kind = 'b' ON DUPLICATE KEY UPDATE kind = 'b', bits = 1",
                &[],
            ),
            ("INSERT INTO t SET name = ? ON DUPLICATE KEY UPDATE name = name", &["x"]),
            ("INSERT INTO t SET name = ? ON DUPLICATE KEY UPDATE value = 1", &["z"]),
        ],
    },
    Scenario {
        name: "an order with its lines, then changed by the branch that made them",
        setup: "CREATE TABLE t (id INT UNSIGNED PRIMARY KEY AUTO_INCREMENT, line INT, note VARCHAR(20));
                INSERT INTO t VALUES (1, 1, 'old')",
        statements: &[
            ("INSERT INTO t (line, note) VALUES (1, ?), (2, ?), (3, ?)", &["a", "b", "c"]),
            ("INSERT INTO t () VALUES ()", &[]),
            ("INSERT INTO t VALUES (NULL, 4, 'd'), (DEFAULT, 5, 'e')", &[]),
            ("INSERT INTO t VALUES (40, 4, 'd'), (30, 5, 'e')", &[]),
            (
                "INSERT INTO t VALUES (1, 0, 'x'), (30, 0, 'x'), (31, 0, 'x') \
                 ON DUPLICATE KEY UPDATE line = line + 10",
                &[],
            ),
            (
                "INSERT INTO t VALUES (?, 0, 'y') ON DUPLICATE KEY UPDATE line = 1",
                &["50"],
            ),
            ("INSERT IGNORE INTO t VALUES (?, 0, 'y')", &["60"]),
            ("DELETE FROM t WHERE id IN (1, 40)", &[]),
            ("REPLACE INTO t VALUES (1, 9, 'again'), (30, 9, 'again')", &[]),
        ],
    },
    Scenario {
        name: "readings of sensors that come twice",
        setup: "CREATE TABLE t (sensor INT, at DATETIME(3), v DOUBLE, seen TIMESTAMP NULL,
                  PRIMARY KEY (sensor, at), UNIQUE (at, sensor));
                INSERT INTO t VALUES (1, '2026-01-01 00:00:00.5', 0.1, '2026-01-01')",
        statements: &[
            (
                "INSERT INTO t VALUES (?, ?, 1.5, NULL), (?, ?, 2.5, NULL), (?, ?, 3.5, NULL) \
                 ON DUPLICATE KEY UPDATE v = GREATEST(v, VALUES(v)), seen = VALUES(seen)",
                &[
                    "1", "2026-01-01 00:00:00.5", "2", "2026-01-01 00:00:00.5", "2",
                    "2026-01-01 00:00:00.500",
                ],
            ),
            ("REPLACE INTO t VALUES (2, '2026-01-01 00:00:00.5', 0, NULL)", &[]),
        ],
    },
];

/// Scenarios that MariaDB does not support, or that the agent refuses there without RETURNING.
pub(super) const ON_MYSQL: &[Scenario] = &[
    Scenario {
        name: "keys that are expressions",
        setup:
            "CREATE TABLE t (id BINARY(16) PRIMARY KEY, name VARCHAR(20) COLLATE utf8mb4_general_ci,
                  v INT, UNIQUE (name));
                INSERT INTO t VALUES (UUID_TO_BIN('00000000-0000-0000-0000-00000000000a'), 'a', 1),
                  (x'02', 'b', 2)",
        statements: &[
            (
                "INSERT INTO t VALUES (UUID_TO_BIN(?), ?, 3), (UNHEX(MID(SHA2(?, 256), 1, 32)), 'd', 4)",
                &["00000000-0000-0000-0000-00000000000c", "c", "d"],
            ),
            (
                "INSERT INTO t VALUES (UUID_TO_BIN(?), ?, 5), (UUID_TO_BIN(?), 'e', 6), (UUID_TO_BIN(?), 'f', 6) \
                 ON DUPLICATE KEY UPDATE v = t.v + VALUES(v)",
                &[
                    "00000000-0000-0000-0000-00000000000a",
                    "a",
                    "00000000-0000-0000-0000-00000000000e",
                    "00000000-0000-0000-0000-00000000000e",
                ],
            ),
            (
                "INSERT IGNORE INTO t VALUES (UUID_TO_BIN(?), 'g', 7), (UUID_TO_BIN(?), 'h', 8)",
                &[
                    "00000000-0000-0000-0000-00000000000e",
                    "00000000-0000-0000-0000-000000000010",
                ],
            ),
        ],
    },
    Scenario {
        name: "keys with members, in a collation of their own",
        setup: "CREATE TABLE t (mood ENUM('sad', 'ok', 'très bien') CHARACTER SET latin1,
                  name VARCHAR(20) COLLATE utf8mb4_bin, days SET('mon', 'tue'), v DECIMAL(5, 1), n INT,
                  PRIMARY KEY (mood, name, days, v));
                INSERT INTO t VALUES ('sad', 'a', 'mon', 1, 1)",
        statements: &[
            (
                "INSERT INTO t VALUES (?, UPPER(?), 'mon,tue', 1.26, 1), (2, 5, '', 1, 1)",
                &["très bien", "x"],
            ),
            (
                "INSERT INTO t VALUES (?, ?, ?, '1.04', 2), ('sad', 'a', 'mon', ?, 2) \
                 ON DUPLICATE KEY UPDATE n = t.n + 1",
                &["sad", "b", "mon", "1"],
            ),
        ],
    },
    Scenario {
        name: "a trigger on UPDATE",
        setup:
            "CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, code INT UNIQUE, v INT, twice INT);
                CREATE TRIGGER made BEFORE INSERT ON t FOR EACH ROW SET NEW.twice = NEW.v * 2;
                CREATE TRIGGER seen BEFORE UPDATE ON t FOR EACH ROW SET NEW.twice = NEW.v * 2;
                INSERT INTO t (code, v) VALUES (1, 1), (2, 2)",
        statements: &[(
            "INSERT INTO t (code, v) VALUES (1, 5), (5, 5), (5, 6), (6, 6) \
             ON DUPLICATE KEY UPDATE v = VALUES(v)",
            &[],
        )],
    },
    Scenario {
        name: "a name for the new row",
        setup: "CREATE TABLE t (id INT PRIMARY KEY AUTO_INCREMENT, a INT UNIQUE, b INT);
                INSERT INTO t VALUES (1, 1, 1), (2, 2, 2)",
        statements: &[
            (
                "INSERT INTO t VALUES (-6, 6, 1) AS new ON DUPLICATE KEY UPDATE b = 1",
                &[],
            ),
            (
                "INSERT INTO t (a, b) VALUES (1, ?), (3, 30) AS new ON DUPLICATE KEY UPDATE b = new.b + t.b",
                &["10"],
            ),
            (
                "INSERT INTO t SET a = 2, b = 5 AS `new` ON DUPLICATE KEY UPDATE t.b = new.b * ?",
                &["2"],
            ),
            (
                "INSERT INTO t (id, a) VALUES (1, 1), (9, 9) AS new (k, m) ON DUPLICATE KEY UPDATE \
                 id = k, a = m, b = k + m",
                &[],
            ),
            (
                "INSERT INTO t (id, a) VALUES (1, 1), (7, 9) AS new ON DUPLICATE KEY UPDATE \
                 id = new.id, b = 0",
                &[],
            ),
        ],
    },
];
