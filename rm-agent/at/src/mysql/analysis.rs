//! Turns MariaDB SQL into an [`Analysis`], or refuses it and names the unsupported part. Writes and
//! locking reads are parsed. Other reads are only tokenized.

use std::{borrow::Cow, ops::Range};

use sqlparser::{
    ast::{
        Assignment, AssignmentTarget, Ident, Insert, ObjectName, OnInsert, Statement, TableFactor,
        TableObject, TableWithJoins,
    },
    dialect::MySqlDialect,
};

use super::{
    insert::{IdCalls, NewRow, OnConflict, OwnValue, insert_parts, own_value},
    lexer::tokenize,
    quote,
    search::Search,
    statement::{Analysis, Clause, Write, refused_by_name, xa},
    uses::Uses,
};
use crate::{
    escrow::Deltas,
    named::Expected,
    nesting,
    reader::{self, split_by},
    statement::{LockedTable, TableName, Unsupported, WriteKind},
    token::{Token, TokenKind},
};

/// The variables that `SET_VAR` accepts, and on which a statement's rows or keys depend.
const DECISIVE_VARIABLES: &[&str] = &[
    "auto_increment_increment",
    "div_precision_increment",
    "foreign_key_checks",
    "group_concat_max_len",
    "max_sort_length",
    "sql_auto_is_null",
    "sql_mode",
    "time_zone",
    "timestamp",
    "unique_checks",
];

/// Splits a text into its statements, if it has more than one.
pub fn split(sql: &str) -> Option<Vec<&str>> {
    split_by(sql, tokenize)
}

/// Analyzes one statement.
pub fn analyse(sql: &str) -> Result<Analysis, Unsupported> {
    match Reader::new(sql, tokenize, MySqlDialect {})? {
        Some(reader) => match reader.read()? {
            read @ Analysis::Read(_) => Ok(read),
            other => reader.check_hints().map(|()| other),
        },
        None => Ok(Analysis::Read(Uses::default())),
    }
}

/// Returns the statement in a form that the parser knows, with the same parameters.
pub fn parsable(sql: &str) -> Cow<'_, str> {
    match Reader::new(sql, tokenize, MySqlDialect {}) {
        Ok(Some(reader)) => reader.without_comma_joins(sql.len()),
        _ => sql.into(),
    }
}

pub(super) type Reader<'a> = reader::Reader<'a, MySqlDialect>;

impl Reader<'_> {
    pub(super) fn clause(&self, span: Range<usize>) -> Clause {
        let inside = |t: &&Token| {
            t.kind == TokenKind::Parameter && span.start <= t.span.start && t.span.end <= span.end
        };
        Clause {
            parameters: self.tokens.iter().filter(inside).count(),
            span,
        }
    }

    /// The identifier at the token `index`, without its quotes, or `None` for any other token.
    pub(super) fn name_at(&self, index: usize) -> Option<String> {
        let token = self.tokens.get(index)?;
        let text = &self.sql[token.span.clone()];
        match token.kind {
            TokenKind::Word => Some(text.to_owned()),
            TokenKind::QuotedIdentifier => Some(text[1..text.len() - 1].replace("``", "`")),
            // Where a name is expected, double quotes are either ANSI_QUOTES or a syntax error.
            TokenKind::Text if text.starts_with('"') => {
                Some(text[1..text.len() - 1].replace("\"\"", "\""))
            }
            _ => None,
        }
    }

    pub(super) fn symbol_at(&self, index: usize, symbol: char) -> bool {
        self.tokens.get(index).is_some_and(|t| t.is_symbol(symbol))
    }

    /// The `name` or `database.name` at `index`, and the index after it.
    pub(super) fn qualified_at(&self, index: usize) -> Option<(TableName, usize)> {
        let first = self.name_at(index)?;
        let (schema, name, next) = if self.symbol_at(index + 1, '.') {
            (Some(first), self.name_at(index + 2)?, index + 3)
        } else {
            (None, first, index + 1)
        };
        Some((TableName { schema, name }, next))
    }

    fn read(&self) -> Result<Analysis, Unsupported> {
        let first = self.tokens.iter().find(|t| !t.is_symbol('('));
        let word = first.map_or("", |t| &self.sql[t.span.clone()]);
        match word.to_ascii_uppercase().as_str() {
            "SELECT" | "VALUES" | "WITH" | "TABLE" => self.query(),
            "INSERT" | "REPLACE" | "UPDATE" | "DELETE" => {
                nesting::read(&self.tokens, || self.write())
            }
            "SHOW" => {
                // Expressions can only follow these words.
                let all = self.tokens.len();
                let from = (0..all).find(|&index| self.is_keyword(index, &["WHERE", "FOR"]));
                self.uses(from.unwrap_or(all)..all).map(Analysis::Read)
            }
            "EXPLAIN" | "DESCRIBE" | "DESC" => self.explain(),
            word => Err(refused_by_name(word)),
        }
    }

    /// Refuses the `SET_VAR` hints under which the statement would affect other rows than the queries
    /// for its images, which do not have them.
    fn check_hints(&self) -> Result<(), Unsupported> {
        for pair in self.tokens.windows(2) {
            let comments = &self.sql[pair[0].span.end..pair[1].span.start];
            if !comments.contains("/*+") {
                continue;
            }
            let comments = comments.to_ascii_lowercase();
            let mut hints = comments.split("set_var").skip(1);
            let variable = |hint: &str| {
                let name = hint.split('=').next()?;
                DECISIVE_VARIABLES
                    .iter()
                    .find(|known| name.contains(**known))
            };
            if let Some(name) = hints.find_map(variable) {
                return Err(Unsupported::new(
                    format!("its SET_VAR hint changes {name}"),
                    "remove the hint, or set the variable for the session",
                ));
            }
        }
        Ok(())
    }

    pub(super) fn has_keyword(&self, word: &str) -> bool {
        (0..self.tokens.len()).any(|index| self.is_keyword(index, &[word]))
    }

    fn query(&self) -> Result<Analysis, Unsupported> {
        if let Some(word) = self.writing_keyword() {
            return Err(Unsupported::new(
                format!("it combines a query with {}", word.to_ascii_uppercase()),
                "begin the statement with that keyword, and write WITH queries as subqueries",
            ));
        }
        if self.has_keyword("INTO") {
            return Err(xa("SELECT … INTO writes to a file or to variables"));
        }
        match self.first_locking_clause() {
            Some(start) => {
                nesting::read(&self.tokens, || self.locking_read(start)).map(Analysis::Locking)
            }
            None => self.uses(0..self.tokens.len()).map(Analysis::Read),
        }
    }

    /// Even without ANALYZE, the optimizer may call functions and read views.
    fn explain(&self) -> Result<Analysis, Unsupported> {
        let has_effects = self.writing_keyword().is_some()
            || self.first_locking_clause().is_some()
            || self.has_keyword("INTO");
        if has_effects && self.has_keyword("ANALYZE") {
            return Err(Unsupported::new(
                "EXPLAIN ANALYZE runs a statement that writes or locks",
                "remove ANALYZE",
            ));
        }
        let names_database =
            |at: usize| self.follows(at, &["FOR"]) && self.is_keyword(at, &["SCHEMA", "DATABASE"]);
        if (0..self.tokens.len()).any(names_database) {
            return Err(Unsupported::new(
                "EXPLAIN FOR SCHEMA changes what the statement's names refer to",
                "qualify the names instead",
            ));
        }
        self.uses(0..self.tokens.len()).map(Analysis::Read)
    }

    fn write(&self) -> Result<Analysis, Unsupported> {
        self.no_reserved_names()?;
        let returning = self.find(1, "RETURNING");
        let body_end = returning.map_or(self.end(), |r| self.tokens[r].span.start);
        let statement = self.tree_of(&self.without_comma_joins(body_end))?;
        let returning = returning.map(|r| self.tokens[r].span.end..self.end());
        let mut uses = self.uses(0..self.tokens.len())?;
        let mut write = match &statement {
            Statement::Insert(insert) => self.insert(insert, body_end)?,
            Statement::Update(update) => match self.unqualified(update)? {
                Some(unqualified) => return Ok(Analysis::Unqualified(unqualified)),
                None => self.update(update, body_end)?,
            },
            Statement::Delete(delete) => self.delete(delete, body_end)?,
            _ => return Err(self.parser_mismatch()),
        };
        let all = self.clause(0..self.end());
        write.parameters = all.parameters;
        write.expected = Expected::of(&statement);
        write.search = self.search(&write)?;
        let own = write.insert.as_ref().map_or(&[][..], |insert| &insert.own);
        for own in own {
            if let OwnValue::LastInsertId(column) | OwnValue::Kept(column) = own {
                write.assigned.retain(|name| name != column);
            }
        }
        // In an UPDATE's assignments and in an upsert, `LAST_INSERT_ID(value)` runs once for each row,
        // as it does without the agent, and changes only the id that the client receives. On MariaDB
        // the agent produces an upsert's result, so it must know whether a call has run.
        let id_calls = write.insert.as_ref().map(|insert| insert.id_calls);
        let is_assigned = own
            .iter()
            .any(|own| matches!(own, OwnValue::LastInsertId(_)))
            || id_calls.is_some_and(IdCalls::are_predictable)
            || write.kind == WriteKind::Update && !write.search.has_effects;
        if is_assigned {
            uses.functions
                .retain(|call| call.to_string() != "last_insert_id");
        }
        uses.tables.insert(write.table.clone());
        write.uses = uses;
        write.returning = returning;
        Ok(Analysis::Write(Box::new(write)))
    }

    fn insert(&self, insert: &Insert, end: usize) -> Result<Write, Unsupported> {
        let place = 1 + usize::from(insert.ignore);
        let others = ["LOW_PRIORITY", "HIGH_PRIORITY", "DELAYED"];
        if others
            .iter()
            .any(|word| self.word_at(place, word) || self.word_at(1, word))
        {
            return Err(Unsupported::new(
                "it has an unsupported modifier between INSERT or REPLACE and INTO",
                "write INSERT INTO, INSERT IGNORE INTO or REPLACE INTO",
            ));
        }
        let (TableObject::TableName(name), None, None) =
            (&insert.table, &insert.partitioned, &insert.table_alias)
        else {
            return Err(Unsupported::new(
                "its target is not a plain table",
                "name a single table",
            ));
        };
        let table = table_name(name)?;
        let (conflict, assigned, rows_end) = self.conflict(insert, end)?;
        let mut insert_parts = insert_parts(self, insert, rows_end, conflict)?;
        if let Some(OnInsert::DuplicateKeyUpdate(assignments)) = &insert.on {
            let new = NewRow::of(insert, insert_parts.columns.as_deref());
            let own = assignments.iter();
            insert_parts.own = own.filter_map(|a| own_value(a, &new)).collect();
        }
        Ok(Write {
            kind: WriteKind::Insert,
            reference: quote(&table.name),
            table,
            assigned,
            values: Vec::new(),
            deltas: Deltas::default(),
            expected: Expected::of_insert(insert),
            uses: Uses::default(),
            target: Clause::default(),
            joins: false,
            search: Search::default(),
            head: self.clause(0..end),
            condition: None,
            order: None,
            limit: None,
            returning: None,
            parameters: 0,
            insert: Some(insert_parts),
        })
    }

    /// Returns the INSERT's conflict action, the columns that it assigns on a conflict, and the
    /// offset at which its rows end.
    fn conflict(
        &self,
        insert: &Insert,
        end: usize,
    ) -> Result<(OnConflict, Vec<String>, usize), Unsupported> {
        let on = (1..self.tokens.len()).find(|&i| {
            self.tokens[i].depth == 0
                && ["ON", "DUPLICATE", "KEY", "UPDATE"]
                    .iter()
                    .enumerate()
                    .all(|(offset, word)| self.word_at(i + offset, word))
        });
        let end = match insert.insert_alias {
            Some(_) => self.alias(on)?,
            None => on.map_or(end, |on| self.tokens[on].span.start),
        };
        match (&insert.on, on, insert.replace_into, insert.ignore) {
            (None, None, true, false) => Ok((
                OnConflict::Replace(self.tokens[0].span.clone()),
                Vec::new(),
                end,
            )),
            (None, None, false, true) => Ok((OnConflict::Ignore, Vec::new(), end)),
            (None, None, false, false) => Ok((OnConflict::Fail, Vec::new(), end)),
            (Some(OnInsert::DuplicateKeyUpdate(assignments)), Some(on), false, false) => {
                let names = assigned(assignments)?;
                Ok((
                    OnConflict::Update(self.tokens[on + 3].span.end),
                    names.into_iter().map(|(_, name)| name).collect(),
                    end,
                ))
            }
            (Some(_), Some(_), _, true) => Err(Unsupported::new(
                "it combines IGNORE with ON DUPLICATE KEY UPDATE",
                "remove one of the two",
            )),
            _ => Err(self.parser_mismatch()),
        }
    }

    /// Returns the offset of an INSERT's row alias (`AS new`), which follows the rows and precedes
    /// the token `until`.
    fn alias(&self, until: Option<usize>) -> Result<usize, Unsupported> {
        let before = &self.tokens[..until.unwrap_or(self.tokens.len())];
        let mut words = before.iter().rev();
        let word = words.find(|t| t.depth == 0 && t.is_word(self.sql, "AS"));
        Ok(word.ok_or_else(|| self.parser_mismatch())?.span.start)
    }
}

/// Returns the assigned columns, each with its table qualifier, if any.
pub(super) fn assigned(
    assignments: &[Assignment],
) -> Result<Vec<(Option<String>, String)>, Unsupported> {
    let one = |assignment: &Assignment| {
        let names: Option<Vec<String>> = match &assignment.target {
            AssignmentTarget::ColumnName(name) => {
                let parts = name.0.iter().map(|part| part.as_ident().map(ident));
                parts.collect()
            }
            AssignmentTarget::Tuple(_) => None,
        };
        match names.as_deref() {
            Some([column]) => Ok((None, column.clone())),
            Some([table, column] | [_, table, column]) => Ok((Some(table.clone()), column.clone())),
            _ => Err(Unsupported::new(
                format!("the assignment to {} is not supported", assignment.target),
                "assign to plain column names",
            )),
        }
    };
    assignments.iter().map(one).collect()
}

/// Returns an identifier without its quotes, as the catalog stores it.
pub(super) fn ident(ident: &Ident) -> String {
    ident.value.clone()
}

pub(super) fn table_name(name: &ObjectName) -> Result<TableName, Unsupported> {
    let parts: Option<Vec<&Ident>> = name.0.iter().map(|part| part.as_ident()).collect();
    match parts.as_deref() {
        Some([name]) => Ok(TableName {
            schema: None,
            name: ident(name),
        }),
        Some([schema, name]) => Ok(TableName {
            schema: Some(ident(schema)),
            name: ident(name),
        }),
        _ => Err(Unsupported::new(
            format!("the table name {name} is not supported"),
            "write it as table or database.table",
        )),
    }
}

/// The one plain table of a FROM clause, and how the statement refers to it.
pub(super) fn single_table(from: &TableWithJoins) -> Result<(TableName, String), Unsupported> {
    if !from.joins.is_empty() {
        return Err(several());
    }
    plain_table(&from.relation)
}

pub(super) fn several() -> Unsupported {
    Unsupported::new(
        "its target is not a single plain table",
        "name a single table, optionally with an alias, and read other tables in subqueries",
    )
}

/// The joined table factors, including those in parentheses.
pub(super) fn factors(from: &[TableWithJoins]) -> Vec<&TableFactor> {
    let mut all = Vec::new();
    for tables in from {
        let joined = tables.joins.iter().map(|join| &join.relation);
        for factor in std::iter::once(&tables.relation).chain(joined) {
            match factor {
                TableFactor::NestedJoin {
                    table_with_joins,
                    alias: None,
                } => all.extend(factors(std::slice::from_ref(&**table_with_joins))),
                _ => all.push(factor),
            }
        }
    }
    all
}

/// The plain tables among the joined table factors.
pub(super) fn plain_tables(from: &[TableWithJoins]) -> Vec<LockedTable> {
    let factors = factors(from).into_iter();
    let plain = factors.filter_map(|factor| plain_table(factor).ok());
    plain
        .map(|(table, reference)| LockedTable { table, reference })
        .collect()
}

fn plain_table(factor: &TableFactor) -> Result<(TableName, String), Unsupported> {
    let TableFactor::Table {
        name,
        alias,
        args: None,
        with_hints,
        version: None,
        with_ordinality: false,
        partitions,
        json_path: None,
        sample: None,
        // Index hints are allowed: they are copied with the table's name wherever it is used.
        index_directives: _,
        inheritance: None,
    } = factor
    else {
        return Err(several());
    };
    if !(with_hints.is_empty() && partitions.is_empty()) {
        return Err(several());
    }
    let table = table_name(name)?;
    let reference = match alias {
        Some(alias) if alias.columns.is_empty() => ident(&alias.name),
        Some(_) => return Err(several()),
        None => table.name.clone(),
    };
    Ok((table, quote(&reference)))
}

#[cfg(test)]
mod tests;
