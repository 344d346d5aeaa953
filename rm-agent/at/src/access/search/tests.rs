use std::sync::Arc;

use super::*;

fn relation(name: &str, columns: &str) -> Arc<Relation> {
    let column = |name: &str| Column {
        name: name.to_owned(),
        sort: match name {
            "placed" => Sort::Presence,
            "gross" => Sort::Derived,
            _ => Sort::Other,
        },
        signature: String::new(),
    };
    Arc::new(Relation {
        name: name.to_owned(),
        columns: columns.split(' ').map(column).collect(),
        key: vec!["id".to_owned()],
        has_policies: name == "note",
        ..Relation::default()
    })
}

fn scans(search: &Search) -> Vec<Scan> {
    let relations = [
        relation("orders", "id customer status total placed gross"),
        relation("item", "id order_id product amount"),
        relation("product", "id price stock"),
        relation("note", "id order_id body"),
    ];
    search.scans(|name| relations.iter().find(|it| it.name == name.name))
}

/// Each searched table with its conditions, or with a star if all its rows count.
fn described(sql: &str, syntax: Syntax) -> String {
    let search = Search::of(sql, syntax);
    let scan = |Scan { probe, .. }: Scan| {
        let piece = |piece: &Piece| match piece {
            Piece::Text(text) => text.clone(),
            Piece::Parameter(number) => format!("${number}"),
            Piece::Column(0, column) => probe.tables[0].columns[*column].name.clone(),
            Piece::Column(table, column) => {
                let table = &probe.tables[*table];
                format!("{}.{}", table.name, table.columns[*column].name)
            }
        };
        let conditions = probe.conditions.iter();
        let conditions =
            Vec::from_iter(conditions.map(|it| String::from_iter(it.pieces.iter().map(piece))));
        format!("{}[{}]", probe.tables[0].name, conditions.join("; "))
    };
    let whole = search
        .mentions
        .searched
        .iter()
        .map(|it| format!("{}*", it.name));
    Vec::from_iter(scans(&search).into_iter().map(scan).chain(whole)).join(" ")
}

#[test]
fn conditions_hold_for_every_row_that_matters() {
    for (sql, expected) in [
        ("SELECT * FROM orders", "orders[]"),
        (
            r"SELECT 1 FROM orders WHERE id - -total = 1 AND status = 'a\b'",
            "orders[]",
        ),
        (
            "SELECT 1 FROM shop.orders o WHERE (o.customer = $2 AND (status IN ('a', 'b'))) ORDER BY id",
            "orders[customer = $2; status IN ('a', 'b')]",
        ),
        (
            "SELECT 1 FROM orders WHERE total BETWEEN 1 AND 2 AND CASE WHEN id > 1 AND id < 5 THEN true END",
            "orders[total BETWEEN 1 AND 2; CASE WHEN id > 1 AND id < 5 THEN true END]",
        ),
        (
            "SELECT 1 FROM orders WHERE id = 1 AND total > 0 OR mine(id)",
            "orders[]",
        ),
        (
            "SELECT 1 FROM orders WHERE id >= 1 AND placed > $1 AND placed IS NOT NULL AND gross = 1 \
             AND total / 2 = 1 AND status = current_user AND status = $2::label",
            "orders[id >= 1; placed IS NOT NULL]",
        ),
        (
            "SELECT 1 FROM orders o JOIN item i ON i.order_id = o.id WHERE customer = 7",
            "orders[item.order_id = id; customer = 7] item[order_id = orders.id; orders.customer = 7]",
        ),
        (
            "SELECT 1 FROM orders o LEFT JOIN item i ON i.order_id = o.id AND amount > 1 \
             WHERE customer = 7 AND i.id IS NULL",
            "orders[customer = 7] item[order_id = orders.id; amount > 1; orders.customer = 7]",
        ),
        (
            "SELECT 1 FROM orders o LEFT JOIN item i ON i.order_id = o.id \
             LEFT JOIN product p ON p.id = i.product WHERE o.id = 7",
            "orders[id = 7] item[order_id = orders.id; orders.id = 7] \
             product[item.order_id = orders.id; id = item.product; orders.id = 7]",
        ),
        (
            "SELECT 1 FROM orders o RIGHT JOIN item i ON i.order_id = o.id WHERE o.id IS NULL",
            "orders* item*",
        ),
        (
            "SELECT 1 FROM orders o LEFT JOIN item i JOIN product p ON p.id = i.product ON o.id = 1",
            "orders* item* product*",
        ),
        (
            "SELECT 1 FROM orders o WHERE customer = 7 AND NOT EXISTS (SELECT 1 FROM item WHERE order_id = o.id)",
            "orders[customer = 7] item[orders.customer = 7; order_id = orders.id]",
        ),
        (
            "SELECT 1 FROM orders WHERE id = 1 AND total > (SELECT max(price) FROM product WHERE id = 2)",
            "orders[id = 1] product[id = 2]",
        ),
        (
            "SELECT id FROM orders WHERE id = 1 UNION SELECT id FROM item WHERE id = 2",
            "orders[id = 1] item[id = 2]",
        ),
        (
            "WITH orders AS (SELECT * FROM item WHERE amount = 1) SELECT 1 FROM orders WHERE id = 2",
            "item[amount = 1] orders*",
        ),
        ("SELECT 1 FROM orders o (a, id) WHERE id = 2", "orders*"),
        (
            "SELECT 1 FROM orders o JOIN note n ON n.order_id = o.id WHERE n.id = 1 AND body LIKE 'a%'",
            "orders[] note[order_id = orders.id; id = 1]",
        ),
        (
            "UPDATE orders SET status = 'paid' FROM item WHERE order_id = orders.id AND product = 3 RETURNING *",
            "orders[item.order_id = id; item.product = 3] item[order_id = orders.id; product = 3]",
        ),
        (
            "DELETE FROM orders WHERE status = 'new'",
            "orders[status = 'new']",
        ),
        (
            "INSERT INTO item (id) SELECT id FROM product WHERE stock = 0 ON CONFLICT DO NOTHING",
            "product[stock = 0]",
        ),
        (
            "INSERT INTO item (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET amount = 1",
            "",
        ),
        (
            "MERGE INTO orders o USING item i ON o.id = i.id WHEN MATCHED THEN UPDATE SET total = 1",
            "orders* item*",
        ),
        (
            "UPDATE orders SET total = 1 WHERE id IN (SELECT id FROM orders FOR UPDATE SKIP LOCKED)",
            "",
        ),
        (
            "SELECT id FROM orders WHERE NOT EXISTS (SELECT FROM orders o WHERE o.total = 1) FOR UPDATE SKIP LOCKED",
            "orders[total = 1]",
        ),
        ("COPY orders (id) TO STDOUT", "orders*"),
        ("DO $$ BEGIN UPDATE orders SET total = 1; END $$", "orders*"),
        (
            "ALTER TABLE item ADD a int; DO LANGUAGE plpgsql $a$ BEGIN DELETE FROM orders; END $a$",
            "orders*",
        ),
        ("CREATE VIEW v AS SELECT * FROM orders", ""),
    ] {
        assert_eq!(described(sql, Syntax::Postgres), expected, "{sql}");
    }
}

#[test]
fn conditions_on_mysql_count_their_parameters_and_mind_its_operators() {
    for (sql, expected) in [
        (
            "UPDATE `orders` SET total = ? WHERE Status = ? AND id > @least AND customer = \"x\" LIMIT ?",
            "orders[status = $2]",
        ),
        (
            "SELECT 1 FROM orders WHERE id = 1 AND total = 2 || id = 3",
            "orders[]",
        ),
        (
            "SELECT 1 FROM orders WHERE id = 1 AND offset = 2 OR id = 3",
            "orders[]",
        ),
        (
            "SELECT 1 FROM orders USE INDEX (a) STRAIGHT_JOIN item i ON order_id = orders.id LOCK IN SHARE MODE",
            "orders[item.order_id = id] item[order_id = orders.id]",
        ),
    ] {
        assert_eq!(described(sql, Syntax::MySql), expected, "{sql}");
    }
}

#[test]
fn statement_depends_on_the_columns_that_it_names_or_selects() {
    const ALL: &str = "id customer status total placed gross";
    for (sql, expected) in [
        (
            "SELECT count(*), sum(total * 2) FROM orders WHERE id = 1",
            "id total",
        ),
        ("SELECT * FROM orders", ALL),
        ("SELECT o.*, 1 FROM orders o", ALL),
        ("SELECT i.* FROM orders o JOIN item i USING (id)", "id"),
        ("SELECT to_json(o) FROM orders o", ALL),
        ("SELECT gross FROM orders", ALL),
        (
            "UPDATE orders SET total = total + 1 WHERE status = 'new' RETURNING *",
            "status",
        ),
    ] {
        let scan = scans(&Search::of(sql, Syntax::Postgres)).remove(0);
        let columns = scan.probe.tables[0].columns.iter().zip(scan.depends_on);
        let named = Vec::from_iter(columns.filter(|it| it.1).map(|it| &*it.0.name));
        assert_eq!(named.join(" "), expected, "{sql}");
    }
}

#[test]
fn write_overwrites_the_columns_whose_stored_values_it_ignores() {
    for (sql, expected) in [
        (
            "UPDATE orders o SET total = o.total + 1, status = lower($1) WHERE customer = 1",
            "status",
        ),
        (
            "UPDATE orders SET (total, status) = (1, 'new')",
            "status total",
        ),
        (
            "DELETE FROM orders",
            "id customer status total placed gross",
        ),
        ("SELECT total FROM orders FOR UPDATE", ""),
    ] {
        let scan = scans(&Search::of(sql, Syntax::Postgres)).remove(0);
        let columns = scan.probe.tables[0].columns.iter().zip(scan.overwrites);
        let named = Vec::from_iter(columns.filter(|it| it.1).map(|it| &*it.0.name));
        assert_eq!(named.join(" "), expected, "{sql}");
    }
}

#[test]
fn only_a_harmless_query_is_repeatable() {
    for (sql, expected) in [
        ("SELECT replace(status, 'a', 'b') FROM orders", true),
        ("WITH o AS (SELECT 1) TABLE o", true),
        ("SELECT nextval('s') FROM orders", false),
        ("SELECT pg_try_advisory_lock(id) FROM orders", false),
        ("SELECT * FROM orders FOR KEY SHARE", false),
        ("WITH o AS (DELETE FROM orders RETURNING id) TABLE o", false),
        ("SELECT 1 FROM orders; SELECT 2", false),
    ] {
        assert_eq!(
            Search::of(sql, Syntax::Postgres).is_repeatable,
            expected,
            "{sql}"
        );
    }
}

#[test]
fn body_mentions_what_it_searches_writes_and_calls() {
    let body = "DECLARE n int; BEGIN SELECT sum(amount) INTO n FROM item WHERE id = NEW.id; \
                INSERT INTO note (body) VALUES (shout(n)); UPDATE orders SET total = n; END";
    let mentions = Mentions::in_trigger(body, Syntax::Postgres);
    let searched = Vec::from_iter(mentions.searched.iter().map(|it| &*it.name));
    assert_eq!(searched, ["item", "orders"]);
    assert_eq!(Vec::from_iter(&mentions.called), ["shout"]);
    assert!(
        mentions
            .written
            .contains(&("note".to_owned(), Event::Insert))
    );

    let counts = "BEGIN UPDATE orders SET total = total + 1 WHERE id = NEW.order_id; END";
    assert!(
        Mentions::in_trigger(counts, Syntax::Postgres)
            .searched
            .is_empty()
    );
    assert!(Mentions::in_body("BEGIN EXECUTE q; END", Syntax::Postgres).is_opaque);
}

fn known_columns(known: &[Known]) -> String {
    let is_known = |it: &&Known| !it.terms.iter().any(|term| matches!(term, Term::Unknown));
    Vec::from_iter(known.iter().filter(is_known).map(|it| &*it.column)).join(" ")
}

#[test]
fn sought_rows_have_their_known_and_their_filtering_columns() {
    for (sql, expected) in [
        (
            "SELECT * FROM orders WHERE id = $1 LIMIT 21",
            "[id] by id, lookup",
        ),
        ("SELECT count(*) FROM orders WHERE id = $1", "[id] by id"),
        (
            "SELECT id FROM orders WHERE id = ANY ($1::int[])",
            "[id] by id",
        ),
        (
            "SELECT id FROM orders WHERE id = ANY ($1 || $2)",
            "[] by id",
        ),
        (
            "SELECT * FROM orders WHERE customer = 1 ORDER BY total",
            "[customer] by customer",
        ),
        (
            "SELECT id FROM orders WHERE customer = 1 ORDER BY total LIMIT 1",
            "[customer] by customer total",
        ),
        (
            "SELECT total AS sum FROM orders ORDER BY sum LIMIT 1 OFFSET 1",
            "[] by total, unseen",
        ),
        (
            "UPDATE orders SET total = 0 WHERE id = 1 AND status = 'new'",
            "[id status] by id status, lookup, locked",
        ),
        (
            "UPDATE orders SET total = nextval('n') WHERE id = 1",
            "[id] by id, locked",
        ),
        (
            "SELECT 1 FROM item i JOIN orders o ON o.id = i.order_id WHERE o.id = 7 FOR UPDATE OF o",
            "[order_id] by id order_id; [id] by id, lookup, locked",
        ),
        (
            "SELECT 1 FROM orders o LEFT JOIN item i ON i.order_id = o.id WHERE i.amount IS NULL",
            "[] by id; [] by id order_id amount, unseen",
        ),
    ] {
        let search = Search::of(sql, Syntax::Postgres);
        let describe = |it: &Sought| {
            let flags = [
                (it.is_lookup, ", lookup"),
                (it.is_locked, ", locked"),
                (it.has_unseen_rows, ", unseen"),
            ];
            let flags = String::from_iter(flags.iter().filter(|it| it.0).map(|it| it.1));
            format!(
                "[{}] by {}{flags}",
                known_columns(&it.known),
                it.filters.join(" ")
            )
        };
        let found = Vec::from_iter(search.sought(&scans(&search)).iter().map(describe));
        assert_eq!(found.join("; "), expected, "{sql}");
    }
}

#[test]
fn changes_have_the_values_that_the_text_shows_and_no_trigger_replaces() {
    let table = relation("orders", "id customer status total");
    let trigger = "BEGIN IF NEW.customer = 1 THEN NEW.total = 0; END IF; RETURN NEW; END";
    let trigger = Mentions::in_trigger(trigger, Syntax::Postgres);
    for (sql, expected) in [
        (
            "INSERT INTO orders (id, customer, status, total) VALUES (DEFAULT, $1, 'new', 5), (2, NULL, $2::text, 6);",
            Some("Inserted [customer status]"),
        ),
        (
            "INSERT INTO orders (id, customer) VALUES ((1), 2), (3, 1 + 1)",
            Some("Inserted []"),
        ),
        ("INSERT INTO orders (id) SELECT 1", Some("Inserted []")),
        (
            "INSERT INTO orders (id, customer, status) SELECT * FROM UNNEST(($1)::int[], (ARRAY[1, 2])::int[], $2 || $3)",
            Some("Inserted [id customer]"),
        ),
        (
            "INSERT INTO orders (customer) SELECT p0::INTEGER FROM (VALUES ($1::INTEGER, 0), ($2, 1)) AS s(p0, n) ORDER BY n",
            Some("Inserted [customer]"),
        ),
        (
            "INSERT INTO orders (customer) SELECT n FROM (VALUES (5, 0)) AS s(p0, n)",
            Some("Inserted []"),
        ),
        (
            "INSERT INTO orders (id, customer) VALUES (1, 2) ON CONFLICT (id) DO UPDATE SET status = 'x' RETURNING id",
            Some(
                "Replaced [id] status total; Updated [id status] status total; Inserted [id customer]",
            ),
        ),
        (
            "UPDATE orders SET status = upper(status), customer = 2 WHERE id = 1 AND status = 'new'",
            Some(
                "Replaced [id status] status customer total; Updated [id customer] status customer total",
            ),
        ),
        (
            "DELETE FROM orders WHERE customer IN (1, 2) AND total > 0",
            Some("Replaced [customer]"),
        ),
        (
            "WITH gone AS (DELETE FROM orders WHERE id = 1) SELECT 1",
            None,
        ),
        ("DELETE FROM orders WHERE id = 1; SELECT 1", None),
    ] {
        let search = Search::of(sql, Syntax::Postgres);
        let describe = |it: &Change| {
            let columns =
                String::from_iter(it.columns.iter().flatten().map(|name| format!(" {name}")));
            format!("{:?} [{}]{columns}", it.form, known_columns(&it.known))
        };
        let changes = search.changes((&table, [&trigger].into_iter()), &scans(&search));
        let found = changes.map(|all| Vec::from_iter(all.iter().map(describe)).join("; "));
        assert_eq!(found.as_deref(), expected, "{sql}");
    }
}
