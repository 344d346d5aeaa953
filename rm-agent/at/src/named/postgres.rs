//! Builds a query for the key values that a statement gives in its text, as PostgreSQL would store
//! them.

use std::collections::BTreeSet;

use sqlparser::ast::Statement;

use super::{Column, Named, RowSelection, Source, merge, named};
use crate::{
    nesting,
    postgres::{analysis::parse, rewrite::image_of},
    table::{Table, UniqueIndex, quote, quote_qualified},
};

/// Builds a query for the images of the rows that a statement identifies by values in its text,
/// with NULL for the other columns. Returns `None` if it gives no complete primary key or unique
/// value.
pub fn named_images(sql: &str, which: RowSelection, table: &Table) -> Option<String> {
    nesting::read_again(sql, || {
        let named = match parse(sql)? {
            Statement::Merge(statement) => merge::sought(&statement, table),
            statement => named(&statement, which, table.columns.len()),
        };
        named?.query(which, table)
    })
}

impl Named {
    fn query(&self, which: RowSelection, table: &Table) -> Option<String> {
        let composite = quote_qualified(&table.schema, &table.name);
        let mut given = BTreeSet::new();
        let mut rows = Vec::with_capacity(self.rows.len());
        for row in &self.rows {
            let mut values = vec!["NULL"; table.columns.len()];
            for (column, value) in row {
                let position = match column {
                    Column::Name(name) => table.column(name),
                    Column::Position(position) => Some(*position),
                };
                *values.get_mut(position?)? = &value.text;
                given.extend(position);
            }
            let is_given = |column: usize| values[column] != "NULL";
            let refers = which == RowSelection::Written && refers(table, is_given);
            if refers || is_known(table, is_given) {
                rows.push(format!("ROW({})::{composite}", values.join(", ")));
            }
        }
        if rows.is_empty() {
            return None;
        }
        let mut source = format!("unnest(ARRAY[{}])", rows.join(", "));
        if let Some(each) = &self.source {
            source = format!("{}, LATERAL {source}", each.sql());
        }
        let image = |of| image_of(table, of, &format!("{}::oid", table.oid));
        let named = format!(
            "SELECT {} FROM {source} AS accede_named",
            image("accede_named")
        );
        match (which, same_values(table, &given, which)) {
            (RowSelection::NonConflicting, same) => same.map(|same| {
                format!("{named} WHERE NOT EXISTS (SELECT FROM {composite} AS accede_found WHERE {same})")
            }),
            // Also find the row that has the unique value now: an undo may change which row has it.
            (RowSelection::Searched | RowSelection::WrittenAndConflicting, Some(same)) => Some(format!(
                "{named} UNION ALL SELECT {} FROM {source} AS accede_named JOIN {composite} AS \
                 accede_found ON {same}",
                image("accede_found")
            )),
            _ => Some(named),
        }
    }
}

/// Returns the SQL condition that two rows have the same value in a unique index. `None` if the
/// given columns cover no index, or the statement searches by primary key.
fn same_values(table: &Table, given: &BTreeSet<usize>, which: RowSelection) -> Option<String> {
    let has_key = table.key.iter().all(|column| given.contains(column));
    if has_key && which == RowSelection::Searched {
        return None;
    }
    let equal = |column: &usize| {
        let name = quote(&table.columns[*column].name);
        format!("accede_found.{name} = accede_named.{name}")
    };
    let same = |columns: &Vec<usize>| {
        let is_known = !columns.is_empty() && columns.iter().all(|column| given.contains(column));
        let terms = columns.iter().filter(|_| is_known).map(equal);
        is_known.then(|| format!("({})", terms.collect::<Vec<_>>().join(" AND ")))
    };
    // With a partial index, an equal value need not conflict: one row may be outside the index.
    let counts =
        |index: &&UniqueIndex| which != RowSelection::NonConflicting || index.depends_on.is_empty();
    let key = (which == RowSelection::NonConflicting)
        .then(|| same(&table.key))
        .flatten();
    let indexes = table.unique.iter().filter(counts);
    let indexes = indexes.filter_map(|index| same(&index.columns));
    let indexes: Vec<String> = key.into_iter().chain(indexes).collect();
    (!indexes.is_empty()).then(|| indexes.join(" OR "))
}

impl Source {
    fn sql(&self) -> String {
        match self {
            Self::Elements(values) => format!("unnest({values}) AS accede_source"),
            Self::Query { text, columns } => {
                let names: Vec<String> = (0..*columns).map(|n| format!("accede_c{n}")).collect();
                format!("({text}) AS accede_source({})", names.join(", "))
            }
        }
    }
}

/// Whether the given columns identify a row that a foreign key references.
fn refers(table: &Table, given: impl Fn(usize) -> bool) -> bool {
    let mut outgoing = table.outgoing.iter();
    // A position past the table's columns stands for a value that is computed from a column, so
    // assume that it is given.
    outgoing.any(|key| {
        key.columns
            .iter()
            .any(|&c| c >= table.columns.len() || given(c))
    })
}

/// Whether the given columns are enough to compute a lock key.
fn is_known(table: &Table, given: impl Fn(usize) -> bool) -> bool {
    let columns = table.columns.len();
    table.key.iter().all(|&column| given(column))
        || table.unique.iter().any(|index| {
            let plain = index.columns.iter().filter(|column| **column < columns);
            let mut needed = plain.chain(&index.depends_on).peekable();
            // One given column is enough. The statement may omit columns of the index's predicate,
            // and the row then has NULL or a default there.
            needed.peek().is_some() && needed.any(|&column| given(column))
        })
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::table::{Column as TableColumn, Equality};

    pub(crate) fn table() -> Table {
        let column = |name: &str| TableColumn {
            name: name.into(),
            type_oid: 20,
            type_name: "t".into(),
            as_text: false,
            generated: false,
            merges: false,
            escrow: None,
            identity_always: false,
            equality: Equality::Bytes,
        };
        Table {
            oid: 7,
            schema: "s".into(),
            name: "t".into(),
            columns: vec![column("id"), column("email"), column("note")],
            key: vec![0],
            unique: vec![UniqueIndex {
                name: "e".into(),
                columns: vec![1],
                ..UniqueIndex::default()
            }],
            ..Table::default()
        }
    }

    /// Returns the FROM item with which the generated query produces the rows.
    fn rows(sql: &str, which: RowSelection) -> Option<String> {
        let query = named_images(sql, which, &table())?;
        let (_, from) = query.split_once(" FROM ").expect("a source");
        let (from, _) = from.split_once(" AS accede_named").unwrap_or((from, ""));
        Some(from.replace("::\"s\".\"t\"", ""))
    }

    #[test]
    fn key_values_are_extracted_from_equality_conditions() {
        let sought = |condition: &str| {
            rows(
                &format!("DELETE FROM t WHERE {condition}"),
                RowSelection::Searched,
            )
        };
        let one = |row: &str| Some(format!("unnest(ARRAY[ROW({row})])"));
        assert_eq!(sought("id = $1"), one("$1, NULL, NULL"));
        assert_eq!(sought("t.id = $1 AND note = 'x'"), one("$1, NULL, 'x'"));
        assert_eq!(sought("(5 = id) AND note IS NULL"), one("5, NULL, NULL"));
        assert_eq!(
            sought("lower(email) = lower($2)"),
            one("NULL, lower($2), NULL")
        );
        assert_eq!(sought("(id, note) = ($1, -3)"), one("$1, NULL, (-3)"));
        assert_eq!(
            sought("id = $1::int AND id > 0"),
            one("$1::INT, NULL, NULL")
        );
        assert_eq!(
            sought("id IN (1, $2)").as_deref(),
            Some("unnest(ARRAY[ROW(1, NULL, NULL), ROW($2, NULL, NULL)])")
        );
        assert_eq!(
            sought("note = 'x' AND (id = $1 OR id = 2 OR id = 3)").as_deref(),
            Some("unnest(ARRAY[ROW($1, NULL, 'x'), ROW(2, NULL, 'x'), ROW(3, NULL, 'x')])")
        );
        assert_eq!(
            sought("id = ANY($1)").as_deref(),
            Some(
                "unnest($1) AS accede_source, LATERAL \
                 unnest(ARRAY[ROW(accede_source, NULL, NULL)])"
            )
        );
        for vague in [
            "note = $1",
            "id > $1",
            "id = $1 OR note = $2",
            "id = $1 OR true",
            "id = note",
            "true",
        ] {
            assert_eq!(sought(vague), None, "{vague}");
        }
    }

    #[test]
    fn long_conditions_do_not_exhaust_the_stack() {
        let terms = crate::limits::MAX_EXPRESSION / 4 - 10;
        let condition = vec!["id = 7"; terms].join(" OR ");
        let sql = format!("DELETE FROM t WHERE {condition}");
        let query = named_images(&sql, RowSelection::Searched, &table()).expect("it names rows");
        assert_eq!(query.matches("ROW(7,").count(), terms);
    }

    #[test]
    fn inserts_and_updates_yield_the_rows_they_would_write() {
        let made = |sql: &str| rows(sql, RowSelection::Written);
        assert_eq!(
            made(
                "INSERT INTO t (email, id) VALUES ($1, 5), (DEFAULT, now()), ('b', DEFAULT) \
                  ON CONFLICT DO NOTHING"
            )
            .as_deref(),
            Some("unnest(ARRAY[ROW(5, $1, NULL), ROW(NULL, 'b', NULL)])")
        );
        assert_eq!(
            made("INSERT INTO t VALUES (1, 'a')").as_deref(),
            Some("unnest(ARRAY[ROW(1, 'a', NULL)])")
        );
        assert_eq!(
            made("INSERT INTO t (id) SELECT n FROM g ON CONFLICT DO NOTHING").as_deref(),
            Some(
                "(SELECT n FROM g) AS accede_source(accede_c0), LATERAL \
                 unnest(ARRAY[ROW(accede_source.accede_c0, NULL, NULL)])"
            )
        );
        assert_eq!(
            made("UPDATE t SET email = 'x', note = note || 'y' WHERE id = 1").as_deref(),
            Some("unnest(ARRAY[ROW(NULL, 'x', NULL)])")
        );
        assert_eq!(made("UPDATE t SET note = 'x' WHERE id = 1"), None);
    }
}
