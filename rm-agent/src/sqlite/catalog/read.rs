//! Reads SQLite's catalog.

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
};

use parking_lot::Mutex;
use sqlx::{Row as _, SqliteConnection, sqlite::SqliteRow};

use super::{Catalog, Column, SCHEMA, TableInfo, Trigger, references};
use crate::{
    at::{
        named::sqlite::Affinity,
        sqlite::{
            lexer::{Token, replaces, tokenize},
            value::{self, Collation},
        },
        table::{self, Equality, Table, UniqueIndex},
        token::LexError,
    },
    engine::tables::own_tables,
    limits,
    sqlite::identity,
};

/// The names of the rowid. A declared column of the same name shadows each.
const ROW_NUMBER: [&str; 3] = ["rowid", "_rowid_", "oid"];

/// An entry of `sqlite_schema`.
struct Entry {
    kind: String,
    name: String,
    table: String,
    root: i64,
    sql: Option<String>,
}

/// A column of a table, as `table_xinfo` reports it.
struct ColumnRow {
    name: String,
    declared: String,
    /// The column's position in the primary key, starting at 1.
    key: i64,
    hidden: i64,
}

/// A part of a unique index.
struct IndexRow {
    index: String,
    origin: String,
    /// The CREATE INDEX statement, if the index is partial or this part is an expression.
    sql: Option<String>,
    partial: bool,
    /// `None` for an expression.
    column: Option<String>,
    collation: String,
}

pub(super) async fn rows<T>(
    connection: &mut SqliteConnection,
    sql: &'static str,
    read: impl Fn(&SqliteRow) -> Result<T, sqlx::Error>,
) -> Result<Vec<T>, sqlx::Error> {
    let found = sqlx::query(sql).fetch_all(connection).await?;
    found.iter().map(read).collect()
}

fn group<T>(rows: Vec<(String, T)>) -> HashMap<String, Vec<T>> {
    let mut groups: HashMap<String, Vec<T>> = HashMap::new();
    for (name, row) in rows {
        groups.entry(name).or_default().push(row);
    }
    groups
}

/// Reads all tables. The version must be that of the connection's open transaction.
pub(in crate::sqlite) async fn read(
    connection: &mut SqliteConnection,
    version: i64,
) -> Result<Catalog, sqlx::Error> {
    let entries = rows(
        connection,
        "SELECT type, name, tbl_name, COALESCE(rootpage, 0), sql FROM main.sqlite_schema",
        |row| {
            Ok(Entry {
                kind: row.try_get(0)?,
                name: row.try_get(1)?,
                table: row.try_get(2)?,
                root: row.try_get(3)?,
                sql: row.try_get(4)?,
            })
        },
    )
    .await?;
    let kinds: HashMap<String, (String, bool)> = rows(
        connection,
        "SELECT name, type, wr FROM pragma_table_list WHERE schema = 'main'",
        |row| Ok((row.try_get(0)?, (row.try_get(1)?, row.try_get(2)?))),
    )
    .await?
    .into_iter()
    .collect();
    let columns = group(read_columns(connection).await?);
    let indexes = group(read_indexes(connection).await?);
    let functions = rows(
        connection,
        "SELECT DISTINCT name FROM pragma_function_list WHERE builtin",
        |row| row.try_get(0),
    )
    .await?;
    let triggers = read_triggers(&entries);
    let mut tables = describe(&entries, &kinds, columns, indexes, &triggers);
    references::add(connection, &mut tables).await?;
    let names: HashMap<String, Arc<TableInfo>> = tables
        .into_iter()
        .map(|table| (table.name.to_ascii_lowercase(), Arc::new(table)))
        .collect();
    let mut roots = HashMap::new();
    for entry in entries.iter().filter(|entry| entry.root > 0) {
        if let Some(table) = names.get(&entry.table.to_ascii_lowercase()) {
            roots.insert(entry.root, Arc::clone(table));
        }
    }
    let is_table = |trigger: &Trigger| names.contains_key(&trigger.table);
    Ok(Catalog {
        version,
        widest: names.values().map(|t| t.columns.len()).max().unwrap_or(0),
        view_triggers: triggers.into_iter().filter(|t| !is_table(t)).collect(),
        sequence: entries
            .iter()
            .find(|entry| entry.name == "sqlite_sequence")
            .map(|entry| entry.root),
        functions: functions.into_iter().collect::<HashSet<String>>(),
        plans: Mutex::default(),
        roots,
        names,
    })
}

/// Combines the catalog's rows into a description of each table.
fn describe(
    entries: &[Entry],
    kinds: &HashMap<String, (String, bool)>,
    mut columns: HashMap<String, Vec<ColumnRow>>,
    mut indexes: HashMap<String, Vec<IndexRow>>,
    triggers: &[Trigger],
) -> Vec<TableInfo> {
    let mut tables = Vec::new();
    for entry in entries {
        // Virtual tables and views have no root page.
        if entry.kind != "table" || entry.root == 0 || entry.name.starts_with("sqlite_") {
            continue;
        }
        let kind = kinds.get(&entry.name);
        let mut table = TableDescription {
            columns: columns.remove(&entry.name).unwrap_or_default(),
            indexes: indexes.remove(&entry.name).unwrap_or_default(),
            without_rowid: kind.is_some_and(|(_, without)| *without),
        }
        .build(entry);
        let lower = entry.name.to_ascii_lowercase();
        let of_table = triggers.iter().filter(|trigger| trigger.table == lower);
        table.triggers = of_table.cloned().collect();
        if let Some((part, advice)) = own_tables::obstacle(&lower, false) {
            table.obstacle = Some((part.to_owned(), advice));
        } else if kind.is_none_or(|(kind, _)| kind != "table") {
            let part = "it belongs to a virtual table".to_owned();
            table.obstacle = Some((
                part,
                "write to the virtual table, outside the global transaction",
            ));
        }
        tables.push(table);
    }
    tables
}

async fn read_columns(
    connection: &mut SqliteConnection,
) -> Result<Vec<(String, ColumnRow)>, sqlx::Error> {
    rows(
        connection,
        "SELECT m.name, x.name, x.type, x.pk, x.hidden
         FROM main.sqlite_schema m, pragma_table_xinfo(m.name, 'main') x
         WHERE m.type = 'table' AND m.rootpage > 0 ORDER BY m.name, x.cid",
        |row| {
            let column = ColumnRow {
                name: row.try_get(1)?,
                declared: row.try_get(2)?,
                key: row.try_get(3)?,
                hidden: row.try_get(4)?,
            };
            Ok((row.try_get(0)?, column))
        },
    )
    .await
}

async fn read_indexes(
    connection: &mut SqliteConnection,
) -> Result<Vec<(String, IndexRow)>, sqlx::Error> {
    rows(
        connection,
        "SELECT m.name, l.name, l.origin,
                CASE WHEN l.partial OR x.name IS NULL THEN
                  (SELECT i.sql FROM main.sqlite_schema i WHERE i.type = 'index' AND i.name = l.name)
                END,
                x.name, x.coll, l.partial
         FROM main.sqlite_schema m, pragma_index_list(m.name, 'main') l,
              pragma_index_xinfo(l.name, 'main') x
         WHERE m.type = 'table' AND m.rootpage > 0 AND l.\"unique\" = 1 AND x.key = 1
         ORDER BY m.name, l.name, x.seqno",
        |row| {
            let index = IndexRow {
                index: row.try_get(1)?,
                origin: row.try_get(2)?,
                sql: row.try_get(3)?,
                partial: row.try_get(6)?,
                column: row.try_get(4)?,
                collation: row.try_get(5)?,
            };
            Ok((row.try_get(0)?, index))
        },
    )
    .await
}

/// Parses the triggers' definitions. For a definition that cannot be tokenized, the worst is
/// assumed.
fn read_triggers(entries: &[Entry]) -> Vec<Trigger> {
    let mut triggers = Vec::new();
    for entry in entries.iter().filter(|entry| entry.kind == "trigger") {
        let tokens = tokenize(entry.sql.as_deref().unwrap_or_default());
        let known = tokens.as_deref().unwrap_or_default();
        // The timing keyword follows `CREATE TRIGGER name`.
        let when = known.get(3);
        let after = when.is_some_and(|t| t.is_word("AFTER") || t.is_word("INSTEAD"));
        triggers.push(Trigger {
            name: entry.name.clone(),
            table: entry.table.to_ascii_lowercase(),
            fingerprint: identity::fingerprint(entry.sql.as_deref().unwrap_or_default()),
            before: !after,
            replaces: unknown_or(&tokens, replaces),
            words: known.iter().filter_map(Token::name).collect(),
        });
    }
    triggers
}

fn unknown_or(
    tokens: &Result<Vec<Token<'_>>, LexError>,
    test: impl Fn(&[Token<'_>]) -> bool,
) -> bool {
    tokens.as_deref().map_or(true, test)
}

/// The catalog's rows for one table.
struct TableDescription {
    columns: Vec<ColumnRow>,
    indexes: Vec<IndexRow>,
    without_rowid: bool,
}

impl TableDescription {
    /// The columns that an index may depend on: those named in `sql` from the first token that
    /// `starts` accepts, or all columns if the text cannot be tokenized.
    fn columns_from(&self, sql: &str, starts: impl Fn(&Token<'_>) -> bool) -> Vec<usize> {
        let tokens = tokenize(sql).unwrap_or_default();
        let rest = tokens.iter().skip_while(|token| !starts(token));
        let words: HashSet<String> = rest.filter_map(Token::name).collect();
        let is_named = |column: &usize| {
            words.is_empty() || words.contains(&self.columns[*column].name.to_ascii_lowercase())
        };
        (0..self.columns.len()).filter(is_named).collect()
    }

    fn build(self, entry: &Entry) -> TableInfo {
        let mut obstacle = None;
        let mut columns = Vec::new();
        let mut key = Vec::new();
        let alias = self.row_number_column();
        if !self.without_rowid && alias.is_none() {
            let taken = |name: &str| {
                let same = |column: &ColumnRow| column.name.eq_ignore_ascii_case(name);
                self.columns.iter().any(same)
            };
            let free = ROW_NUMBER.into_iter().find(|name| !taken(name));
            if free.is_none() {
                let part = "its columns named rowid, oid and _rowid_ shadow the real rowid";
                let advice = "give it an INTEGER PRIMARY KEY";
                obstacle = Some((part.to_owned(), advice));
            }
            columns.push(Column {
                name: free.unwrap_or(ROW_NUMBER[0]).into(),
                generated: false,
                hidden: true,
                affinity: Affinity::Number,
            });
            key.push((0, 0));
        }
        for column in &self.columns {
            if self.without_rowid && column.key > 0 || alias == Some(&*column.name) {
                key.push((column.key, columns.len()));
            }
            columns.push(Column {
                name: column.name.as_str().into(),
                // 1 would be a hidden column of a virtual table.
                generated: matches!(column.hidden, 2 | 3),
                hidden: false,
                affinity: Affinity::of(&column.declared),
            });
        }
        let hidden = columns.len() - self.columns.len();
        key.sort_unstable();
        let key: Vec<usize> = key.into_iter().map(|(_, position)| position).collect();
        if columns.len() > limits::MAX_COLUMNS {
            let part = format!("it has more than {} columns", limits::MAX_COLUMNS);
            obstacle = Some((part, "split the table"));
        }
        let sql = tokenize(entry.sql.as_deref().unwrap_or_default());
        let mut table = TableInfo {
            root: entry.root,
            name: entry.name.as_str().into(),
            without_rowid: self.without_rowid,
            collations: vec![Collation::Binary; key.len()],
            locks: Table {
                schema: SCHEMA.into(),
                name: entry.name.as_str().into(),
                ..Table::default()
            },
            columns,
            key,
            primary: self.primary(hidden),
            sources: Vec::new(),
            incoming: Vec::new(),
            outgoing: Vec::new(),
            triggers: Vec::new(),
            replaces: unknown_or(&sql, replaces),
            obstacle,
        };
        self.add_locks(&mut table);
        table
    }

    /// The positions of the declared primary key's columns, offset by `hidden` leading columns.
    fn primary(&self, hidden: usize) -> Vec<usize> {
        let mut primary: Vec<(i64, usize)> = self
            .columns
            .iter()
            .enumerate()
            .filter(|(_, column)| column.key > 0)
            .map(|(position, column)| (column.key, position + hidden))
            .collect();
        primary.sort_unstable();
        primary.into_iter().map(|(_, position)| position).collect()
    }

    /// The column that is an alias for the rowid: a single key column of type INTEGER without an
    /// index of its own.
    fn row_number_column(&self) -> Option<&str> {
        let mut key = self.columns.iter().filter(|column| column.key > 0);
        let (Some(column), None) = (key.next(), key.next()) else {
            return None;
        };
        let is_alias = !self.without_rowid
            && column.declared.eq_ignore_ascii_case("INTEGER")
            && !self.indexes.iter().any(|index| index.origin == "pk");
        is_alias.then_some(&*column.name)
    }

    fn add_locks(&self, table: &mut TableInfo) {
        let mut indexes: BTreeMap<&str, Vec<&IndexRow>> = BTreeMap::new();
        for row in &self.indexes {
            indexes.entry(&row.index).or_default().push(row);
        }
        // An index never names the hidden rowid, so offset the positions by it.
        let hidden = table.columns.len() - self.columns.len();
        let position = |name: &str| {
            let mut columns = self.columns.iter();
            let found = columns.position(|column| column.name.eq_ignore_ascii_case(name));
            found.map(|position| position + hidden)
        };
        let mut obstacle = None;
        let mut parts = Vec::new();
        for (name, rows) in &indexes {
            let mut sources = Vec::new();
            for row in rows {
                let column = row.column.as_deref().and_then(position);
                let collation = Collation::named(&row.collation);
                match (column, collation) {
                    (Some(column), Some(collation)) => sources.push((column, collation)),
                    // This part of the index is an expression.
                    (None, Some(_)) if row.column.is_none() => {}
                    (None, Some(_)) => {
                        let part = format!("{name} has a column that the table lacks");
                        obstacle = Some((part, "drop the index and create it again"));
                    }
                    (_, None) => {
                        let part = format!("{name} uses the collation {}", row.collation);
                        let advice = "use BINARY, NOCASE or RTRIM for unique columns";
                        obstacle = Some((part, advice));
                    }
                }
            }
            let is_key = self.without_rowid && rows.iter().any(|row| row.origin == "pk");
            if is_key && sources.len() == table.key.len() {
                table.key = sources.iter().map(|(column, _)| *column).collect();
                table.collations = sources.iter().map(|(_, collation)| *collation).collect();
                continue;
            }
            let sql = rows.iter().find_map(|row| row.sql.as_deref());
            let sql = sql.unwrap_or_default();
            let has_expression = rows.iter().any(|row| row.column.is_none());
            let named = if has_expression {
                self.columns_from(sql, |token| *token == Token::Symbol(b'('))
            } else if rows.iter().any(|row| row.partial) {
                self.columns_from(sql, |token| token.is_word("WHERE"))
            } else {
                Vec::new()
            };
            let mut depends_on: Vec<usize> = named.iter().map(|column| column + hidden).collect();
            if has_expression {
                // Images do not hold the expression's value, so the whole index has one lock.
                depends_on.extend(sources.drain(..).map(|(column, _)| column));
            }
            parts.push((*name, sources, depends_on));
        }
        let key: Vec<(usize, Collation)> = table
            .key
            .iter()
            .copied()
            .zip(table.collations.iter().copied())
            .collect();
        table.locks.key = (0..key.len()).collect();
        table.sources = key.into_iter().map(|(c, by)| (c, Some(by))).collect();
        table.locks.columns = vec![lock_column(); table.sources.len()];
        for (name, sources, depends_on) in parts {
            let columns = sources.into_iter();
            let columns = columns.map(|(column, collation)| table.lock_value(column, collation));
            let columns = columns.collect();
            let depends_on = depends_on.into_iter();
            let depends_on = depends_on.map(|column| table.source((column, None)));
            let depends_on = depends_on.collect();
            table.locks.unique.push(UniqueIndex {
                name: name.into(),
                columns,
                depends_on,
                ..UniqueIndex::default()
            });
        }
        if table.obstacle.is_none() {
            table.obstacle = obstacle;
        }
    }
}

impl TableInfo {
    /// The position in `locks`, the columns that lock keys are built from, of `column` as
    /// normalized by `collation`. Adds it if it is missing.
    pub(super) fn lock_value(&mut self, column: usize, collation: Collation) -> usize {
        self.source((column, Some(collation)))
    }

    fn source(&mut self, source: (usize, Option<Collation>)) -> usize {
        let known = self.sources.iter().position(|known| *known == source);
        known.unwrap_or_else(|| {
            self.sources.push(source);
            self.locks.columns.push(lock_column());
            self.sources.len() - 1
        })
    }
}

fn lock_column() -> table::Column {
    table::Column {
        name: "".into(),
        type_oid: value::TYPE,
        type_name: "".into(),
        as_text: false,
        merges: false,
        escrow: None,
        generated: false,
        identity_always: false,
        equality: Equality::Bytes,
    }
}
