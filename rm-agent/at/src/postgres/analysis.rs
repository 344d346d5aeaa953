//! Parses PostgreSQL SQL into an [`Analysis`], or refuses it and names the unsupported part.

use std::ops::Range;

use sqlparser::{
    ast::{
        Assignment, AssignmentTarget, Delete, FromTable, ObjectName, SetExpr, Statement,
        TableFactor, TableInheritance, TableWithJoins,
    },
    dialect::PostgreSqlDialect,
};

use super::{
    functions::inspect,
    lexer::tokenize,
    locking::{LockingClause, blank},
    settings,
};
use crate::names::identifier;
use crate::{
    named::Expected,
    nesting,
    reader::{self, split_by},
    statement::{Analysis, Read, TableName, Unsupported, Uses, WriteKind, WriteStatement},
    table::quote,
};

/// Splits a text into its statements, if it has more than one.
pub fn split(sql: &str) -> Option<Vec<&str>> {
    split_by(sql, tokenize)
}

/// Returns the syntax tree of a statement that [`analyse`] accepts.
pub(crate) fn parse(sql: &str) -> Option<Statement> {
    let reader = Reader::new(sql, tokenize, PostgreSqlDialect {}).ok()??;
    let text = reader.parsable(&reader.locking_clauses().ok()?);
    reader.whole_tree_of(&text).ok()
}

/// Analyzes one statement.
pub fn analyse(sql: &str) -> Result<Analysis, Unsupported> {
    match Reader::new(sql, tokenize, PostgreSqlDialect {})? {
        Some(reader) => nesting::read(&reader.tokens, || reader.read()),
        None => Ok(Analysis::Read(Read::default())),
    }
}

pub(crate) type Reader<'a> = reader::Reader<'a, PostgreSqlDialect>;

impl Reader<'_> {
    fn read(&self) -> Result<Analysis, Unsupported> {
        let first = self
            .tokens
            .iter()
            .position(|t| !t.is_symbol('('))
            .unwrap_or(0);
        let word = self.sql[self.tokens[first].span.clone()].to_ascii_uppercase();
        match word.as_str() {
            "SELECT" | "VALUES" | "WITH" | "INSERT" | "UPDATE" | "DELETE" => self.parsed(),
            "TABLE" => Err(Unsupported::new(
                "TABLE is not supported",
                "use SELECT * FROM instead",
            )),
            "SHOW" => Ok(Analysis::Read(Read::default())),
            "EXPLAIN"
                if !self
                    .tokens
                    .iter()
                    .any(|t| t.is_word(self.sql, "ANALYZE") || t.is_word(self.sql, "ANALYSE")) =>
            {
                Ok(Analysis::Read(Read::default()))
            }
            "LOCK" => Ok(Analysis::Read(Read::default())),
            "SET" => self.set(),
            _ => Err(refused_by_name(&word)),
        }
    }

    fn set(&self) -> Result<Analysis, Unsupported> {
        let sets = settings::set(self.sql, &self.tokens)?;
        let uses = Uses {
            sets,
            ..Uses::default()
        };
        Ok(Analysis::Read(Read { uses }))
    }

    fn parsed(&self) -> Result<Analysis, Unsupported> {
        let locks = self.locking_clauses()?;
        let statement = self.tree_of(&self.parsable(&locks))?;
        let uses = inspect(&statement)?;
        match &statement {
            Statement::Insert(insert) => self.insert(insert, uses),
            Statement::Update(update) => self.update(update, uses),
            Statement::Delete(delete) => self.delete(delete, uses),
            Statement::Query(query) => match &*query.body {
                SetExpr::Insert(Statement::Insert(insert)) => self.insert(insert, uses),
                SetExpr::Update(Statement::Update(update)) => self.update(update, uses),
                SetExpr::Delete(Statement::Delete(delete)) => self.delete(delete, uses),
                _ if locks.is_empty() => Ok(Analysis::Read(Read { uses })),
                _ => self.locking_read(query, &locks, uses),
            },
            _ => Err(Unsupported::new(
                "this kind of statement is not supported",
                "use XA mode",
            )),
        }
    }

    fn parsable(&self, locks: &[LockingClause]) -> String {
        blank(self.sql, self.end(), &self.spans_to_blank(locks))
    }

    /// Returns the spans to hide from the parser because it does not fully support them: locking
    /// clauses, subscripts in assignments, Unicode string marks, and the target of ON CONFLICT,
    /// which holds only columns, immutable expressions and names.
    fn spans_to_blank(&self, locks: &[LockingClause]) -> Vec<Range<usize>> {
        let mut spans: Vec<Range<usize>> = locks.iter().map(|lock| lock.span.clone()).collect();
        let conflict = (1..self.tokens.len()).find(|&i| {
            self.tokens[i].depth == 0 && self.word_at(i, "CONFLICT") && self.word_at(i - 1, "ON")
        });
        if let Some(conflict) = conflict
            && let Some(action) = self.find(conflict, "DO")
        {
            spans.push(self.tokens[conflict].span.end..self.tokens[action].span.start);
        }
        spans.extend(self.subscripts());
        spans.extend(self.unicode_marks());
        spans.sort_by_key(|span| span.start);
        // Drop spans that are nested in others.
        spans.dedup_by(|next, last| next.start < last.end);
        spans
    }

    fn delete(&self, delete: &Delete, uses: Uses) -> Result<Analysis, Unsupported> {
        let FromTable::WithFromKeyword(from) = &delete.from else {
            return Err(Unsupported::new(
                "DELETE without FROM",
                "write DELETE FROM table",
            ));
        };
        let [table] = from.as_slice() else {
            return Err(Unsupported::new(
                "it deletes from several tables",
                "delete from one table at a time",
            ));
        };
        let main = self.main_keyword("DELETE")?;
        let (table, reference) = single_table(table)?;
        let mut write = self.simple_write(
            WriteKind::Delete,
            main,
            (table, reference),
            delete.returning.is_some(),
            uses,
            Expected::of_condition(delete.selection.as_ref()),
        )?;
        let (using, condition) = (self.find(main, "USING"), self.find(main, "WHERE"));
        if using.is_some() != delete.using.is_some()
            || condition.is_some() != delete.selection.is_some()
        {
            return Err(self.parser_mismatch());
        }
        let span = |index: usize| &self.tokens[index].span;
        let before_condition = condition.map_or(write.body.end, |c| span(c).start);
        write.prefix = 0..span(main).start;
        write.head = span(main + 1).end..using.map_or(before_condition, |u| span(u).start);
        write.from = using.map(|u| span(u).end..before_condition);
        write.condition = condition.map(|c| span(c).end..write.body.end);
        Ok(Analysis::Write(Box::new(write)))
    }

    /// Analyzes an INSERT or DELETE. Adding a RETURNING clause is all that they need to yield their
    /// row images.
    pub(crate) fn simple_write(
        &self,
        kind: WriteKind,
        main: usize,
        (table, reference): (TableName, String),
        returns: bool,
        uses: Uses,
        expected: Expected,
    ) -> Result<WriteStatement, Unsupported> {
        self.no_reserved_names()?;
        let returning = self.find(main, "RETURNING");
        if returning.is_some() != returns {
            return Err(self.parser_mismatch());
        }
        let body_end = returning.map_or(self.end(), |r| self.tokens[r].span.start);
        Ok(WriteStatement {
            kind,
            aliased: reference != quote(&table.name),
            table,
            reference,
            assigned: Vec::new(),
            deltas: Vec::new(),
            is_relative: false,
            updates_on_conflict: false,
            expected,
            uses,
            prefix: 0..0,
            head: 0..0,
            body: 0..body_end,
            from: None,
            condition: None,
            returning: returning.map(|r| self.tokens[r].span.end..self.end()),
            wildcards: Vec::new(),
            wildcard_sources: Vec::new(),
        })
    }

    pub(crate) fn main_keyword(&self, word: &str) -> Result<usize, Unsupported> {
        self.find(0, word).ok_or_else(|| self.parser_mismatch())
    }
}

fn refused_by_name(word: &str) -> Unsupported {
    match word {
        "BEGIN" | "START" | "COMMIT" | "END" | "ROLLBACK" | "ABORT" | "SAVEPOINT" | "RELEASE" => {
            Unsupported::new(
                format!("{word} would bypass AtTransaction, which manages the local transaction"),
                "call its commit or rollback method, or its begin method for a savepoint",
            )
        }
        "PREPARE" | "EXECUTE" | "DEALLOCATE" => Unsupported::new(
            format!("{word} hides the actual statement from the agent"),
            "send the statement directly, which prepares and caches it anyway",
        ),
        "TRUNCATE" => Unsupported::new(
            "TRUNCATE leaves no rows to restore",
            "use DELETE FROM instead",
        ),
        "MERGE" => Unsupported::new(
            "MERGE is not supported",
            "use separate UPDATE, INSERT and DELETE statements",
        ),
        "COPY" => Unsupported::new(
            "COPY is not supported",
            "use `copy_in_raw` or a multi-row INSERT",
        ),
        "RESET" | "DISCARD" => Unsupported::new(
            format!("{word} changes the session"),
            "set parameters in the pool's connection options",
        ),
        _ => Unsupported::new(
            format!("the effects of {word} cannot be undone"),
            "run it outside the global transaction, or use XA mode",
        ),
    }
}

pub(crate) fn table_name(name: &ObjectName) -> Result<TableName, Unsupported> {
    let parts: Option<Vec<_>> = name
        .0
        .iter()
        .map(|part| part.as_ident().map(identifier))
        .collect();
    match parts.as_deref() {
        Some([name]) => Ok(TableName {
            schema: None,
            name: name.clone(),
        }),
        Some([schema, name]) => Ok(TableName {
            schema: Some(schema.clone()),
            name: name.clone(),
        }),
        _ => Err(Unsupported::new(
            format!("the table name {name} is not supported"),
            "write it as table or schema.table",
        )),
    }
}

/// If a FROM item is a plain table, returns its name and the name or alias by which the statement
/// refers to it.
pub(crate) fn plain_table(
    factor: &TableFactor,
) -> Result<Option<(TableName, String)>, Unsupported> {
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
        index_directives,
        inheritance: _,
    } = factor
    else {
        return Ok(None);
    };
    if !(with_hints.is_empty() && partitions.is_empty() && index_directives.is_empty()) {
        return Ok(None);
    }
    let table = table_name(name)?;
    let reference = match alias {
        Some(alias) if !alias.columns.is_empty() => return Ok(None),
        Some(alias) => identifier(&alias.name),
        None => table.name.clone(),
    };
    Ok(Some((table, reference)))
}

pub(crate) fn single_table(table: &TableWithJoins) -> Result<(TableName, String), Unsupported> {
    if let TableFactor::Table {
        inheritance: Some(TableInheritance::Only { .. }),
        ..
    } = &table.relation
    {
        return Err(Unsupported::new(
            "ONLY is not supported",
            "remove it, since tables with inheritance children are refused anyway",
        ));
    }
    match plain_table(&table.relation)? {
        Some((name, reference)) if table.joins.is_empty() => Ok((name, quote(&reference))),
        _ => Err(Unsupported::new(
            "its target is not a plain table",
            "name a single table, optionally with an alias",
        )),
    }
}

pub(crate) fn assigned_columns(assignments: &[Assignment]) -> Result<Vec<String>, Unsupported> {
    let mut columns = Vec::new();
    for assignment in assignments {
        let targets = match &assignment.target {
            AssignmentTarget::ColumnName(name) => std::slice::from_ref(name),
            AssignmentTarget::Tuple(names) => names.as_slice(),
        };
        for target in targets {
            // `SET point.x = 1` assigns the column `point`.
            let first = target
                .0
                .first()
                .and_then(|part| part.as_ident())
                .ok_or_else(|| {
                    Unsupported::new(
                        format!("the assignment to {target} is not supported"),
                        "assign to plain column names",
                    )
                })?;
            columns.push(identifier(first));
        }
    }
    Ok(columns)
}

#[cfg(test)]
mod tests;
