//! Generates random statements for a schema.

use super::{
    super::server,
    joins::{delete_join, delete_using, update_comma_join, update_join},
    random::Random,
    schema::{Schema, Table},
};
use crate::engine::tests::proof::{
    Statement,
    statements::{
        RandomTable, delete, insert, insert_up_to, into, update, update_all, update_unique,
    },
};

/// Generates the statements of a branch.
pub(super) fn branch(random: &mut Random, schema: &Schema) -> Vec<Statement> {
    (0..1 + random.below(5))
        .map(|_| any(random, schema))
        .collect()
}

type Make = fn(&mut Random, &Schema, &Table) -> String;

/// Each kind of statement, by name, with the function that generates it.
const SHAPES: &[(&str, Make)] = &[
    ("INSERT", insert),
    ("INSERT of several rows", insert_rows),
    ("INSERT … RETURNING", insert_returning),
    ("INSERT … DEFAULT", insert_default),
    ("INSERT … SET", insert_set),
    ("INSERT … SELECT … RETURNING", insert_select),
    ("INSERT IGNORE … RETURNING", insert_ignore),
    ("UPDATE", update),
    ("UPDATE of an expression", update_expression),
    ("UPDATE of all rows", update_all),
    ("UPDATE with a sub-query", update_sub_query),
    ("UPDATE … ORDER BY … LIMIT", update_limit),
    ("UPDATE … SET … = DEFAULT", update_default),
    ("UPDATE of a unique column", update_unique),
    ("UPDATE that exchanges unique values", exchange),
    ("UPDATE of the primary key", update_key),
    ("UPDATE … JOIN", update_join),
    ("DELETE … JOIN", delete_join),
    ("UPDATE with a comma join", update_comma_join),
    ("DELETE … USING", delete_using),
    ("write through a view", through_view),
    ("INSERT of given and generated keys", insert_mixed),
    ("aggregate … FOR UPDATE", aggregate_for_update),
    ("DELETE", delete),
    ("DELETE … RETURNING", delete_returning),
    ("DELETE … ORDER BY … LIMIT", delete_limit),
    ("DELETE with a sub-query", delete_sub_query),
    ("SELECT", select),
    ("SELECT … FOR UPDATE", select_for_update),
    ("REPLACE", replace),
    ("REPLACE … RETURNING", replace_returning),
    ("INSERT IGNORE", fill),
    ("INSERT … SELECT", insert_select_without_returning),
    ("INSERT … ON DUPLICATE KEY UPDATE", upsert),
    (
        "INSERT … ON DUPLICATE KEY UPDATE … RETURNING",
        upsert_returning,
    ),
    ("INSERT … SELECT … ON DUPLICATE KEY UPDATE", upsert_select),
];

/// Generates a statement of a random kind.
fn any(random: &mut Random, schema: &Schema) -> Statement {
    let table = random.pick(&schema.tables);
    if random.once_in(10) {
        return with_parameters(random, table);
    }
    let (shape, make) = loop {
        let &(shape, make) = random.pick(SHAPES);
        if !(server::is_mysql() && shape.contains("RETURNING")) {
            break (shape, make);
        }
    };
    Statement::new(shape, make(random, schema, table))
}

/// A statement that fills a table.
pub(super) fn fill(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let sql = insert_rows(random, schema, table);
    sql.replacen("INSERT INTO", "INSERT IGNORE INTO", 1)
}

fn with_parameters(random: &mut Random, table: &Table) -> Statement {
    let text = *random.pick(&[Some("Ab"), None, Some("it's"), Some("?")]);
    let number = random.below(24) as i32;
    let name = &table.name;
    let sql = match random.below(8) {
        0 => format!("UPDATE {name} SET s = ? WHERE n > ?"),
        1 => format!(
            "UPDATE {name} SET s = UPPER(?), n = n + 1 WHERE n IS NULL OR n <= ? ORDER BY n"
        ),
        2 => format!("DELETE FROM {name} WHERE s = ? AND n < ? -- end"),
        3 if table.serial && !server::is_mysql() => {
            format!("UPDATE {name} SET s = ?, id = id + ? ORDER BY id DESC LIMIT 1")
        }
        4 if table.key.is_empty() => {
            format!("INSERT INTO {name} (s, u) VALUES (?, ?) ON DUPLICATE KEY UPDATE n = n + 1")
        }
        5 if table.key.is_empty() => {
            format!("REPLACE INTO {name} (s, u) VALUES (?, ?)")
        }
        6 => format!(
            "UPDATE {name} AS me JOIN {name} AS o ON o.s <=> ? SET me.n = me.n + ? WHERE me.u > 3"
        ),
        _ => format!(
            "UPDATE {name} SET s = ? ORDER BY {} LIMIT ?",
            table.key_names().join(", ")
        ),
    };
    Statement {
        shape: "with parameters",
        sql,
        parameters: Some((text, number)),
        numbers: true,
    }
}

impl RandomTable for Table {
    type Schema = Schema;

    fn name(&self) -> &str {
        &self.name
    }

    fn insert_columns(&self) -> Vec<&str> {
        let mut names: Vec<&str> = self.key.iter().map(|c| c.name.as_str()).collect();
        names.extend(self.columns.iter().map(|c| c.name.as_str()));
        names.extend(["n", "s", "u"]);
        if self.references {
            names.push("parent");
        }
        names
    }

    fn value(&self, random: &mut Random, schema: &Schema, name: &str) -> String {
        let number = random.below(32);
        match name {
            "n" => [number.to_string(), "NULL".to_owned()][usize::from(number == 9)].clone(),
            "u" => (number % 24).to_string(),
            "s" => ["'Ab'", "'it''s'", "NULL", "'ß'", "''", "'ab'"][number % 6].to_owned(),
            "parent" if random.once_in(3) => "NULL".to_owned(),
            "parent" => schema.tables[0].key[0].kind.value(number).to_owned(),
            _ => {
                let key = self.key.iter().find(|c| c.name == name);
                let column = key.or_else(|| self.columns.iter().find(|c| c.name == name));
                let column = column.expect("only the table's own columns are asked for");
                if key.is_none() && random.once_in(5) {
                    return "NULL".to_owned();
                }
                column.kind.value(number).to_owned()
            }
        }
    }

    fn condition(&self, random: &mut Random, schema: &Schema) -> String {
        match random.below(7) {
            0 | 1 if !self.key.is_empty() => {
                let column = random.pick(&self.key);
                let value = self.value(random, schema, &column.name);
                format!("{} = {value}", column.name)
            }
            2 if !self.key.is_empty() => {
                let column = random.pick(&self.key);
                let value = self.value(random, schema, &column.name);
                format!("{} <> {value}", column.name)
            }
            3 => format!("n % 3 = {}", random.below(3)),
            4 => "s IS NULL OR n IS NULL".to_owned(),
            5 => format!("NOT EXISTS (SELECT 1 FROM {} o WHERE o.n > 20)", self.name),
            _ => format!("n BETWEEN {} AND {}", random.below(8), 8 + random.below(16)),
        }
    }

    fn assignment(&self, random: &mut Random, schema: &Schema) -> String {
        if random.once_in(4) {
            return "n = n + 1".to_owned();
        }
        if self.references && random.once_in(4) {
            return format!("parent = {}", self.value(random, schema, "parent"));
        }
        let column = random.pick(&self.columns);
        format!(
            "{} = {}",
            column.name,
            self.value(random, schema, &column.name)
        )
    }
}

fn insert_rows(random: &mut Random, schema: &Schema, table: &Table) -> String {
    insert_up_to(3, random, schema, table)
}

fn insert_returning(random: &mut Random, schema: &Schema, table: &Table) -> String {
    format!(
        "{} RETURNING n, s, n + 1 AS more -- end",
        insert_rows(random, schema, table)
    )
}

fn insert_default(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let keys: Vec<&str> = table.key.iter().map(|c| c.name.as_str()).collect();
    if keys.is_empty() {
        return format!("INSERT INTO {} () VALUES ()", table.name);
    }
    let values: Vec<String> = keys
        .iter()
        .map(|name| table.value(random, schema, name))
        .collect();
    format!(
        "INSERT INTO {} ({}, n) VALUES ({}, DEFAULT)",
        table.name,
        keys.join(", "),
        values.join(", ")
    )
}

fn insert_set(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let assignments: Vec<String> = table
        .insert_columns()
        .iter()
        .map(|name| format!("{name} = {}", table.value(random, schema, name)))
        .collect();
    format!("INSERT INTO {} SET {}", table.name, assignments.join(", "))
}

fn insert_select(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let columns = table.insert_columns();
    let list: Vec<String> = columns
        .iter()
        .map(|&name| match name {
            "u" => "u + 100".to_owned(),
            name if table.key.iter().any(|c| c.name == name) => table.value(random, schema, name),
            name => name.to_owned(),
        })
        .collect();
    format!(
        "{} SELECT {} FROM {} ORDER BY {} LIMIT 1 RETURNING n, u",
        into(table),
        list.join(", "),
        table.name,
        table.key_names().join(", "),
    )
}

fn insert_ignore(random: &mut Random, schema: &Schema, table: &Table) -> String {
    format!("{} RETURNING n", fill(random, schema, table))
}

fn update_expression(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let condition = table.condition(random, schema);
    format!(
        "UPDATE {} AS me SET n = CASE WHEN me.n > 3 THEN me.n - 2 ELSE me.n * 2 END, s = LEFT(CONCAT(s, '-'), 20) WHERE {condition}",
        table.name
    )
}

fn update_sub_query(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let other = random.pick(&schema.tables);
    format!(
        "UPDATE {} AS me SET n = (SELECT count(*) FROM {} o WHERE o.n < 10) WHERE n IN (SELECT p.n FROM {} p)",
        table.name, other.name, other.name
    )
}

fn update_limit(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let set = table.assignment(random, schema);
    format!(
        "UPDATE {} SET {set} ORDER BY {} LIMIT {}",
        table.name,
        table.key_names().join(" DESC, "),
        random.below(3)
    )
}

fn update_default(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let condition = table.condition(random, schema);
    format!("UPDATE {} SET n = DEFAULT WHERE {condition}", table.name)
}

fn exchange(random: &mut Random, _: &Schema, table: &Table) -> String {
    format!("UPDATE {} SET u = {} - u", table.name, 20 + random.below(9))
}

fn update_key(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let condition = table.condition(random, schema);
    let set = match table.key.first() {
        Some(column) if random.once_in(2) => {
            format!(
                "{} = {}",
                column.name,
                table.value(random, schema, &column.name)
            )
        }
        _ if table.serial => {
            if server::is_mysql() {
                // On MySQL, raising the id would advance `AUTO_INCREMENT` even after a rollback, in
                // only one of the two databases that the test compares.
                "n = 1".to_owned()
            } else {
                format!("id = id + {}", 10 + random.below(9))
            }
        }
        _ => {
            let column = random.pick(&table.key);
            format!("n = 1, {0} = {0}", column.name)
        }
    };
    let limit = 1 + random.below(2);
    format!(
        "UPDATE {} SET {set}, s = 'moved' WHERE {condition} ORDER BY {} DESC LIMIT {limit}",
        table.name,
        table.key_names().join(" DESC, "),
    )
}

fn through_view(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let (view, condition) = (table.view(), table.condition(random, schema));
    match random.below(3) {
        0 => format!("UPDATE {view} SET n = n + 1, s = 'seen' WHERE {condition}"),
        1 => format!("DELETE FROM {view} WHERE {condition}"),
        _ => insert_default(random, schema, table).replacen(&table.name, &view, 1),
    }
}

/// The rows have no unique values besides their keys. A conflict on one would make the agent run the
/// statement twice, and so use up more generated keys than the database that it is compared with.
fn insert_mixed(random: &mut Random, schema: &Schema, table: &Table) -> String {
    if !table.serial {
        return insert_rows(random, schema, table);
    }
    let given = (1 + random.below(6)).to_string();
    let rows = [given.as_str(), "DEFAULT", "NULL"].map(|id| {
        let mut values = vec![id.to_owned()];
        values.extend(
            table
                .key
                .iter()
                .map(|c| table.value(random, schema, &c.name)),
        );
        format!("({})", values.join(", "))
    });
    format!(
        "INSERT INTO {} ({}) VALUES {}{}",
        table.name,
        table.key_names().join(", "),
        rows.join(", "),
        random.pick(&[
            "",
            " ON DUPLICATE KEY UPDATE id = id",
            " ON DUPLICATE KEY UPDATE n = n + 1"
        ])
    )
}

fn aggregate_for_update(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let rows = format!(
        "FROM {} WHERE {}",
        table.name,
        table.condition(random, schema)
    );
    match random.below(4) {
        0 => format!(
            "SELECT MAX({}) IS NULL {rows} FOR UPDATE",
            table.key_names()[0]
        ),
        1 => format!("SELECT n, COUNT(*), SUM(u) {rows} GROUP BY n LOCK IN SHARE MODE"),
        2 => format!("SELECT EXISTS (SELECT 1 {rows} FOR UPDATE)"),
        _ => format!("SELECT COUNT(*) FROM (SELECT DISTINCT u {rows} FOR UPDATE) AS t"),
    }
}

fn delete_returning(random: &mut Random, _: &Schema, table: &Table) -> String {
    format!(
        "DELETE FROM {} WHERE n = {} RETURNING n, s",
        table.name,
        random.below(32)
    )
}

fn delete_limit(random: &mut Random, _: &Schema, table: &Table) -> String {
    format!(
        "DELETE FROM {} ORDER BY {} LIMIT {}",
        table.name,
        table.key_names().join(", "),
        random.below(3)
    )
}

fn delete_sub_query(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let other = random.pick(&schema.tables);
    format!(
        "DELETE FROM {} WHERE n = (SELECT min(o.u) FROM {} o)",
        table.name, other.name
    )
}

fn select(_: &mut Random, _: &Schema, table: &Table) -> String {
    format!("SELECT * FROM {}", table.name)
}

fn select_for_update(random: &mut Random, _: &Schema, table: &Table) -> String {
    let lock = random.pick(&[
        "FOR UPDATE",
        "LOCK IN SHARE MODE",
        "FOR UPDATE NOWAIT",
        "FOR UPDATE SKIP LOCKED",
    ]);
    format!("SELECT n, s FROM {} AS me WHERE n > 3 {lock}", table.name)
}

fn replace(random: &mut Random, schema: &Schema, table: &Table) -> String {
    insert_rows(random, schema, table).replacen("INSERT", "REPLACE", 1)
}

fn replace_returning(random: &mut Random, schema: &Schema, table: &Table) -> String {
    insert_returning(random, schema, table).replacen("INSERT", "REPLACE", 1)
}

fn insert_select_without_returning(random: &mut Random, schema: &Schema, table: &Table) -> String {
    insert_select(random, schema, table).replacen(" RETURNING n, u", "", 1)
}

fn upsert(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let mut set = table.assignment(random, schema);
    if random.once_in(2) {
        set.push_str(", s = VALUES(s)");
    }
    format!(
        "{} ON DUPLICATE KEY UPDATE {set}",
        insert_rows(random, schema, table)
    )
}

fn upsert_returning(random: &mut Random, schema: &Schema, table: &Table) -> String {
    format!("{} RETURNING n, u", upsert(random, schema, table))
}

fn upsert_select(random: &mut Random, schema: &Schema, table: &Table) -> String {
    let select = insert_select_without_returning(random, schema, table);
    let from = format!("FROM {} ORDER", table.name);
    let select = select.replacen(&from, &format!("FROM {} AS other ORDER", table.name), 1);
    format!(
        "{select} ON DUPLICATE KEY UPDATE {}.n = VALUES(n)",
        table.name
    )
}
