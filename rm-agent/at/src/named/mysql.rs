//! Builds a query for the key values that a statement gives in its text, as MariaDB would store
//! them.
//!
//! A stored value can differ from the written one: it may be converted, truncated or padded. The
//! database applies the same conversions to the rows of a recursive query, whose column types come
//! from its anchor part. The anchor takes them from the table without reading any rows.

use std::collections::BTreeSet;

use sqlparser::{
    dialect::MySqlDialect,
    tokenizer::{Token, Tokenizer},
};

use super::{Column, Given, Named, RowSelection, Source, named, parse_counted};
use crate::{
    mysql::{
        NO_LIMIT, quote, quote_qualified,
        types::{Class, member_number},
    },
    nesting,
    table::{self, Table},
};

/// A query that returns the key values which a statement gives in its text, in the form of row
/// images.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedImages {
    /// The query's text, which takes all the parameters of the user's statement.
    pub sql: String,
    pub parameters: usize,
    /// The positions in the table of the key columns that the query returns for each row.
    pub shown: Vec<usize>,
    /// The positions of the columns that the query returns after `shown`. They come from an
    /// existing row with the same value in a unique index, and are NULL if there is no such row.
    pub found: Vec<usize>,
}

/// Builds the query for the key values that the statement `sql` gives. `visible` lists the columns
/// that an INSERT without a column list fills, and `row` the image columns that form a row's own
/// lock key; without those, the query reads no row. Returns `None` if the statement gives no
/// complete primary key or unique value.
pub fn named_images(
    sql: &str,
    which: RowSelection,
    (table, visible): (&Table, &[String]),
    row: &[usize],
) -> Option<NamedImages> {
    nesting::read_again(sql, || read(sql, which, (table, visible), row))
}

fn read(
    sql: &str,
    which: RowSelection,
    (table, visible): (&Table, &[String]),
    row: &[usize],
) -> Option<NamedImages> {
    let (statement, parameters) = parse_counted(&MySqlDialect {}, sql)?;
    let named = named(&statement, which, visible.len())?;
    let rows = Rows::new(&named, table, visible)?;
    let shown: Vec<usize> = (0..table.columns.len())
        .filter(|&position| {
            let base = base(table, position);
            is_locked(table, position) && base.is_some_and(|base| rows.columns.contains(&base))
        })
        .collect();
    let covers = |columns: &[usize]| {
        !columns.is_empty() && columns.iter().all(|column| shown.contains(column))
    };
    let indexes = table.unique.iter().map(|index| &index.columns[..]);
    let indexes: Vec<&[usize]> = indexes.filter(|columns| covers(columns)).collect();
    let mut query = rows.query(table, &shown, parameters)?;
    let mut found = Vec::new();
    if !covers(&table.key) {
        let mut outgoing = table.outgoing.iter();
        if indexes.is_empty() {
            // The statement gives no primary key or unique value. Its foreign key values still
            // matter, because the referenced row may be missing.
            let refers = which == RowSelection::Written && outgoing.any(|key| covers(&key.columns));
            return refers.then(|| NamedImages {
                sql: query.sql(),
                parameters,
                shown,
                found,
            });
        }
        // Also find the row that has the unique value now: an undo may change which row has it.
        if which == RowSelection::Searched && !row.is_empty() {
            found = row.to_vec();
            query.find(table, &indexes, row);
        }
    }
    Some(NamedImages {
        sql: query.sql(),
        parameters,
        shown,
        found,
    })
}

/// The parts of the query under construction.
struct Query {
    with: String,
    outputs: Vec<String>,
    from: String,
    condition: String,
    /// The query's locking clause. It is set only if the query reads table rows, to get their
    /// latest versions instead of the transaction's snapshot.
    lock: &'static str,
}

impl Query {
    /// Extends the query to return `columns` of the existing rows that have the same values in one
    /// of `indexes`.
    fn find(&mut self, table: &Table, indexes: &[&[usize]], columns: &[usize]) {
        let outputs = columns.iter().map(|&column| &table.columns[column]);
        let outputs = outputs.map(|column| output(column, "accede_found"));
        self.outputs.extend(outputs);
        let equal = |&column: &usize| {
            let name = base(table, column).map(|base| quote(&table.columns[base].name));
            name.map(|name| format!("accede_found.{name} = accede_named.{name}"))
        };
        let same = |columns: &&[usize]| {
            let terms: Vec<String> = columns.iter().filter_map(equal).collect();
            format!("({})", terms.join(" AND "))
        };
        let conditions: Vec<String> = indexes.iter().map(same).collect();
        self.from += &format!(
            " LEFT JOIN {} AS accede_found ON {}",
            quote_qualified(&table.schema, &table.name),
            conditions.join(" OR ")
        );
        self.lock = " LOCK IN SHARE MODE";
    }

    /// Renders the query. It sets `max_recursive_iterations`, because MariaDB silently stops
    /// recursing at the session's value.
    fn sql(&self) -> String {
        format!(
            "/*M!SET STATEMENT max_recursive_iterations = 1000 FOR*/ \
             WITH RECURSIVE {} SELECT {} FROM {} WHERE {} {NO_LIMIT}{}",
            self.with,
            self.outputs.join(", "),
            self.from,
            self.condition,
            self.lock
        )
    }
}

/// Whether this column is part of any lock key.
pub fn is_locked(table: &Table, position: usize) -> bool {
    let unique = table.unique.iter().map(|index| &index.columns);
    let outgoing = table.outgoing.iter().map(|key| &key.columns);
    let mut others = unique.chain(outgoing);
    table.key.contains(&position) || others.any(|columns| columns.contains(&position))
}

/// Returns the position of the real column behind a value in a row image: the column itself, or the
/// one whose collation weight the value is.
pub fn base(table: &Table, position: usize) -> Option<usize> {
    let column = &table.columns[position];
    if column.type_oid != Class::Weight as u32 {
        return Some(position);
    }
    // The SQL expression of a collation weight contains exactly one column name.
    let is_in = |base: &table::Column| column.type_name.contains(&quote(&base.name));
    table.columns.iter().position(is_in)
}

/// The values that the statement gives for one row.
type Row<'a> = Vec<Option<&'a Given>>;

/// The rows whose values a statement gives, restricted to the columns that are part of lock keys.
struct Rows<'a> {
    source: Option<Selected>,
    /// The columns' positions, in the order in which the statement gives them.
    columns: Vec<usize>,
    rows: Vec<Row<'a>>,
}

impl<'a> Rows<'a> {
    fn new(named: &'a Named, table: &Table, visible: &[String]) -> Option<Self> {
        let locked: BTreeSet<usize> = (0..table.columns.len())
            .filter(|&position| is_locked(table, position))
            .filter_map(|position| base(table, position))
            .collect();
        let position = |column: &Column| {
            let name = match column {
                Column::Name(name) => name,
                Column::Position(position) => visible.get(*position)?,
            };
            let mut columns = table.columns.iter();
            let position = columns.position(|column| column.name.eq_ignore_ascii_case(name))?;
            locked.contains(&position).then_some(position)
        };
        let mut columns = Vec::new();
        let longest = named.rows.iter().max_by_key(|row| row.len())?;
        for column in longest.iter().filter_map(|(column, _)| position(column)) {
            if !columns.contains(&column) {
                columns.push(column);
            }
        }
        let row = |row: &'a Vec<(Column, Given)>| {
            let value = |&of: &usize| {
                let mut values = row.iter();
                let found = values.find(|(column, _)| position(column) == Some(of));
                found.map(|(_, value)| value)
            };
            columns.iter().map(value).collect()
        };
        let source = match &named.source {
            None => None,
            Some(Source::Query { text, columns }) => Some(Selected::new(text, *columns)?),
            Some(Source::Elements(_)) => return None,
        };
        Some(Self {
            source,
            rows: named.rows.iter().map(row).collect(),
            columns,
        })
    }

    /// Splits the columns into groups, each of which becomes a derived table that is cross-joined
    /// with the others. This is needed because a parameter that several rows share can appear only
    /// once in the text.
    fn groups(&self) -> Vec<(Vec<usize>, &[Row<'a>])> {
        let parameter = |row: usize, column: usize| self.rows.get(row)?[column]?.parameter;
        let first = |column: usize| {
            let rows = 0..self.rows.len();
            rows.filter_map(|row| parameter(row, column)).min()
        };
        let is_common = |column: &usize| {
            let one = parameter(0, *column);
            one.is_some() && one == parameter(1, *column)
        };
        let (common, own): (Vec<usize>, Vec<usize>) = (0..self.columns.len()).partition(is_common);
        let common = common
            .into_iter()
            .map(|column| (vec![column], &self.rows[..1]));
        let mut groups: Vec<_> = common.collect();
        if !own.is_empty() {
            groups.push((own, &self.rows[..]));
        }
        groups.sort_by_key(|(columns, _)| columns.iter().filter_map(|&c| first(c)).min());
        groups
    }

    fn query(&self, table: &Table, shown: &[usize], parameters: usize) -> Option<Query> {
        let name = |&position: &usize| quote(&table.columns[position].name);
        let mut parts = Vec::new();
        let mut sources = vec!["accede_named".to_owned()];
        let mut values = vec![String::new(); self.columns.len()];
        let mut taken = 0;
        let mut from = "";
        if let Some(source) = &self.source {
            parts.push(source.part.clone());
            taken = source.parameters;
            from = " FROM accede_source";
        }
        for (number, (columns, rows)) in self.groups().into_iter().enumerate() {
            let mut selects = Vec::with_capacity(rows.len());
            for row in rows {
                let row = columns
                    .iter()
                    .map(|&column| render_value(row[column], &mut taken));
                selects.push(format!(
                    "SELECT {}{from}",
                    row.collect::<Option<Vec<_>>>()?.join(", ")
                ));
            }
            let names: Vec<String> = columns.iter().map(|c| format!("accede_c{c}")).collect();
            for (&column, name) in columns.iter().zip(&names) {
                values[column] = format!(", accede_part{number}.{name}");
            }
            let (names, selects) = (names.join(", "), selects.join(" UNION ALL "));
            parts.push(format!("accede_part{number} ({names}) AS ({selects})"));
            sources.push(format!("accede_part{number}"));
        }
        let names: Vec<String> = self.columns.iter().map(name).collect();
        let types = names.iter().map(|name| format!(", accede_table.{name}"));
        let outputs = shown.iter().map(|&column| &table.columns[column]);
        let outputs = outputs.map(|column| output(column, "accede_named"));
        let names = names.join(", ");
        Some(Query {
            with: format!(
                "{}, accede_named (accede_row, {names}) AS (SELECT 0{} FROM (SELECT 1) AS \
                 accede_one LEFT JOIN (SELECT {names} FROM {} LIMIT 0) AS accede_table ON TRUE \
                 UNION ALL SELECT 1{} FROM {} WHERE accede_row = 0)",
                parts.join(", "),
                types.collect::<String>(),
                quote_qualified(&table.schema, &table.name),
                values.concat(),
                sources.join(", "),
            ),
            outputs: outputs.collect(),
            from: "accede_named".to_owned(),
            condition: format!(
                "accede_row = 1{}",
                " AND ISNULL(?) >= 0".repeat(parameters.checked_sub(taken)?)
            ),
            lock: "",
        })
    }
}

/// The query of an `INSERT … SELECT`.
struct Selected {
    /// The query as the WITH item `accede_source`.
    part: String,
    parameters: usize,
}

impl Selected {
    /// Wraps the query as a WITH item. Returns `None` if its numbered parameters are not in
    /// ascending order.
    fn new(query: &str, columns: usize) -> Option<Self> {
        let dialect = MySqlDialect {};
        let mut tokenizer = Tokenizer::new(&dialect, query).with_unescape(false);
        let (mut text, mut parameters) = (String::new(), 0);
        for token in tokenizer.tokenize().ok()? {
            if let Token::Placeholder(name) = &token {
                parameters += 1;
                if *name != format!("?{parameters}") {
                    return None;
                }
                text.push('?');
            } else {
                text += &token.to_string();
            }
        }
        let names: Vec<String> = (0..columns).map(|n| format!("accede_c{n}")).collect();
        let names = names.join(", ");
        Some(Self {
            part: format!("accede_source ({names}) AS ({text})"),
            parameters,
        })
    }
}

/// Renders a value as SQL, given that the query so far uses the first `taken` parameters. `?`
/// parameters are positional, so the SQL also consumes, and ignores, those before the value's own.
/// Returns `None` if the value's parameter was already used.
fn render_value(value: Option<&Given>, taken: &mut usize) -> Option<String> {
    let Some(value) = value else {
        return Some("NULL".to_owned());
    };
    let Some(parameter) = value.parameter else {
        return Some(value.text.clone());
    };
    let skipped = parameter.checked_sub(*taken + 1)?;
    *taken = parameter;
    let text = value.text.replacen(&format!("?{parameter}"), "?", 1);
    Some(match skipped {
        0 => text,
        _ => {
            let skipped = vec!["ISNULL(?) >= 0"; skipped].join(" AND ");
            // Use CASE, because a parameter inside IF may lose its character set.
            format!("CASE WHEN {skipped} THEN {text} END")
        }
    })
}

/// Returns the expression that reads a column of the relation `of` in the format of row images.
fn output(column: &table::Column, of: &str) -> String {
    let name = format!("{of}.{}", quote(&column.name));
    let class = Class::from_number(column.type_oid).unwrap_or(Class::Bytes);
    if class == Class::Weight {
        // Qualify the column in the collation weight's expression, where it is the only name in
        // backticks.
        return column.type_name.replacen('`', &format!("{of}.`"), 1);
    }
    if let Some(number) = member_number(&name, &column.type_name) {
        return class.output(&number, &column.type_name);
    }
    let width = column.type_name.split(['(', ')']).nth(1);
    match width.filter(|_| column.type_name.contains("zerofill")) {
        // The server pads ZEROFILL values only in real table columns, so pad explicitly here.
        Some(width) if class != Class::Decimal => {
            let filled = format!("LPAD({name}, GREATEST({width}, LENGTH({name})), '0')");
            class.output(&filled, &column.type_name)
        }
        _ => class.output(&name, &column.type_name),
    }
}
