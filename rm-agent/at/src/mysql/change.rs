//! Analyzes UPDATE and DELETE, including joins.

use std::{borrow::Cow, slice};

use sqlparser::{
    ast::{Delete, FromTable, Statement, TableFactor, TableWithJoins, Update},
    dialect::MySqlDialect,
    parser::Parser,
};

use super::{
    analysis::{Reader, assigned, parsable, plain_tables, several, single_table, table_name},
    quote,
    search::Search,
    statement::{Assigned, Clause, Unqualified, Write, xa},
    uses::Uses,
};
use crate::{
    escrow::{self, Deltas},
    named::Expected,
    statement::{TableName, Unsupported, WriteKind},
    token::{Token, TokenKind},
};

impl<'a> Reader<'a> {
    /// The text up to the offset `end`. The commas between an UPDATE's tables, which the parser does
    /// not know, become joins. Those bind differently, so the result must not be run.
    pub(super) fn without_comma_joins(&self, end: usize) -> Cow<'a, str> {
        let mut text = Cow::from(&self.sql[..end]);
        if self.word_at(0, "UPDATE") {
            let tables = self.tokens[..self.find(1, "SET").unwrap_or(0)].iter().rev();
            for comma in tables.filter(|t| t.is_symbol(',') && t.depth == 0 && t.span.end <= end) {
                text.to_mut()
                    .replace_range(comma.span.clone(), " CROSS JOIN ");
            }
        }
        text
    }

    /// The unqualified columns that an UPDATE with joins assigns, if there are any.
    pub(super) fn unqualified(&self, update: &Update) -> Result<Option<Unqualified>, Unsupported> {
        if update.table.joins.is_empty() {
            return Ok(None);
        }
        let set = self.find(1, "SET").ok_or_else(|| self.parser_mismatch())?;
        let mut columns = Vec::new();
        for (at, (table, name)) in self.items(set + 1).zip(assigned(&update.assignments)?) {
            if table.is_none() {
                if self.name_at(at).as_ref() != Some(&name) || !self.symbol_at(at + 1, '=') {
                    return Err(self.parser_mismatch());
                }
                columns.push((self.tokens[at].span.start, name));
            }
        }
        Ok((!columns.is_empty()).then(|| Unqualified {
            columns,
            tables: plain_tables(slice::from_ref(&update.table)),
        }))
    }

    pub(super) fn update(&self, update: &Update, end: usize) -> Result<Write, Unsupported> {
        let modifier = ["IGNORE", "LOW_PRIORITY"]
            .into_iter()
            .find(|word| self.word_at(1, word));
        if let Some(word) = modifier {
            return Err(Unsupported::new(
                format!("UPDATE {word} is not supported"),
                "remove the modifier",
            ));
        }
        let set = self.find(1, "SET").ok_or_else(|| self.parser_mismatch())?;
        if update.from.is_some() || self.find(1, "PORTION").is_some_and(|found| found < set) {
            return Err(xa(
                "UPDATE … FOR PORTION OF and UPDATE … FROM are not supported",
            ));
        }
        let assigned = assigned(&update.assignments)?;
        let joins = !update.table.joins.is_empty();
        let (table, reference) = if joins {
            written(&update.table, &assigned)?
        } else {
            single_table(&update.table)?
        };
        let mut write = self.change(
            WriteKind::Update,
            (set, end),
            [
                update.selection.is_some(),
                !update.order_by.is_empty(),
                update.limit.is_some(),
            ],
        )?;
        write.table = table;
        write.reference = reference;
        write.joins = joins;
        write.target = self.clause(self.tokens[1].span.start..self.tokens[set].span.start);
        write.values = self.values(set + 1, write.head.span.end, assigned.len())?;
        write.assigned = assigned.into_iter().map(|(_, name)| name).collect();
        write.deltas = self.deltas();
        refuse_ordered_join(&write)?;
        Ok(write)
    }

    /// Finds escrow deltas by parsing the statement again with numbered parameters.
    fn deltas(&self) -> Deltas {
        let mut text = String::with_capacity(self.sql.len() + 16);
        let (mut from, mut number) = (0, 0);
        for token in self
            .tokens
            .iter()
            .filter(|t| t.kind == TokenKind::Parameter)
        {
            number += 1;
            text.push_str(&self.sql[from..token.span.end]);
            text.push_str(&number.to_string());
            from = token.span.end;
        }
        text.push_str(&self.sql[from..self.end()]);
        match Parser::parse_sql(&MySqlDialect {}, &parsable(&text)).as_deref() {
            Ok([Statement::Update(update)]) => {
                escrow::deltas(update, |name| name.value.to_lowercase())
            }
            _ => Deltas::default(),
        }
    }

    /// Returns the values that an UPDATE's SET clause assigns, starting at the token `from`.
    fn values(&self, from: usize, end: usize, count: usize) -> Result<Vec<Assigned>, Unsupported> {
        let until = self.tokens.partition_point(|t| t.span.start < end);
        let parts = self.tokens[from..until].split(|t| t.is_symbol(',') && t.depth == 0);
        let mut values = Vec::with_capacity(count);
        for part in parts {
            let equals = part.iter().position(|t| t.is_symbol('='));
            let value = equals.map_or(&part[..0], |equals| &part[equals + 1..]);
            let (Some(first), Some(last)) = (value.first(), value.last()) else {
                return Err(self.parser_mismatch());
            };
            values.push(Assigned {
                clause: self.clause(first.span.start..last.span.end),
                names: self.plain_names(value),
            });
        }
        if values.len() != count {
            return Err(self.parser_mismatch());
        }
        Ok(values)
    }

    /// The names in an expression; `None` if there is a function, a sub-query or a variable.
    fn plain_names(&self, tokens: &[Token]) -> Option<Vec<String>> {
        let mut names = Vec::new();
        for (index, token) in tokens.iter().enumerate() {
            let text = &self.sql[token.span.clone()];
            let is_name = matches!(token.kind, TokenKind::Word | TokenKind::QuotedIdentifier);
            let called = tokens
                .get(index + 1)
                .is_some_and(|next| next.is_symbol('('));
            let other = token.is_symbol('@')
                || token.is_word(self.sql, "SELECT")
                || token.is_word(self.sql, "DEFAULT");
            if is_name && called || other {
                return None;
            }
            if is_name {
                let name = text.trim_matches('`').replace("``", "`");
                names.push(name.to_lowercase());
            }
        }
        Some(names)
    }

    pub(super) fn delete(&self, delete: &Delete, end: usize) -> Result<Write, Unsupported> {
        let one = || {
            Unsupported::new(
                "it deletes from several tables",
                "delete from one table at a time: DELETE a FROM a JOIN b …",
            )
        };
        let FromTable::WithFromKeyword(from) = &delete.from else {
            return Err(one());
        };
        let seen = [
            delete.selection.is_some(),
            !delete.order_by.is_empty(),
            delete.limit.is_some(),
        ];
        // The forms with joins are `DELETE a FROM a JOIN b` and `DELETE FROM a USING a JOIN b`.
        let (tables, name, first) = match (from.as_slice(), &delete.using, delete.tables.as_slice())
        {
            (tables, None, [name]) if self.word_at(2, "FROM") => (tables, Some(name), 3),
            ([name], Some(using), []) if self.word_at(1, "FROM") && self.word_at(3, "USING") => {
                let TableFactor::Table {
                    name, alias: None, ..
                } = &name.relation
                else {
                    return Err(one());
                };
                (using.as_slice(), Some(name), 4)
            }
            (tables @ [_], None, []) if self.word_at(1, "FROM") => (tables, None, 2),
            _ if !self.word_at(1, "FROM") && delete.tables.is_empty() => {
                return Err(Unsupported::new(
                    "it has a modifier between DELETE and FROM",
                    "write DELETE FROM table",
                ));
            }
            _ => return Err(one()),
        };
        let mut write = self.change(WriteKind::Delete, (first, end), seen)?;
        let (table, reference) = match name {
            Some(name) => {
                let name = table_name(name)?.name;
                write.joins = true;
                factor_named(tables, &name)?
            }
            None => single_table(&tables[0])?,
        };
        if !write.joins && reference != quote(&table.name) {
            return Err(Unsupported::new(
                "the DELETE gives its table an alias",
                "remove the alias",
            ));
        }
        write.target = self.clause(self.tokens[first].span.start..write.head.span.end);
        write.table = table;
        write.reference = reference;
        refuse_ordered_join(&write)?;
        Ok(write)
    }

    /// Locates the WHERE, ORDER BY and LIMIT clauses of an UPDATE or DELETE. `seen` says which of
    /// them the parser found.
    fn change(
        &self,
        kind: WriteKind,
        (from, end): (usize, usize),
        seen: [bool; 3],
    ) -> Result<Write, Unsupported> {
        let before_end = |index: Option<usize>| index.filter(|&i| self.tokens[i].span.start < end);
        let condition = before_end(self.find(from, "WHERE"));
        let order = (from..self.tokens.len()).find(|&i| {
            self.tokens[i].depth == 0 && self.word_at(i, "ORDER") && self.word_at(i + 1, "BY")
        });
        let order = before_end(order);
        let limit = before_end(self.find(from, "LIMIT"));
        let clauses = [condition, order, limit];
        if clauses.map(|clause| clause.is_some()) != seen || !clauses.iter().flatten().is_sorted() {
            return Err(self.parser_mismatch());
        }
        let start = |index: usize| self.tokens[index].span.start;
        let after_order = limit.map_or(end, start);
        let after_condition = order.map_or(after_order, start);
        let head_end = condition.map_or(after_condition, start);
        let clause = |word: Option<usize>, skip: usize, end: usize| {
            word.map(|word| self.clause(self.tokens[word + skip].span.end..end))
        };
        Ok(Write {
            kind,
            table: TableName {
                schema: None,
                name: String::new(),
            },
            reference: String::new(),
            assigned: Vec::new(),
            values: Vec::new(),
            deltas: Deltas::default(),
            expected: Expected::of_condition(None),
            uses: Uses::default(),
            target: Clause::default(),
            joins: false,
            search: Search::default(),
            head: self.clause(0..head_end),
            condition: clause(condition, 0, after_condition),
            order: clause(order, 1, after_order),
            limit: clause(limit, 0, end),
            returning: None,
            parameters: 0,
            insert: None,
        })
    }
}

/// Refuses ORDER BY and LIMIT with a join, because several tables have no common order.
fn refuse_ordered_join(write: &Write) -> Result<(), Unsupported> {
    if write.joins && (write.order.is_some() || write.limit.is_some()) {
        return Err(Unsupported::new(
            "it combines ORDER BY or LIMIT with a join",
            "remove the clause, or find the rows first with SELECT … FOR UPDATE",
        ));
    }
    Ok(())
}

/// The table that an UPDATE of joined tables writes.
fn written(
    tables: &TableWithJoins,
    assigned: &[(Option<String>, String)],
) -> Result<(TableName, String), Unsupported> {
    let mut names = assigned.iter().map(|(table, _)| table.as_deref());
    match names.next() {
        Some(Some(first)) if names.all(|name| name == Some(first)) => {
            factor_named(slice::from_ref(tables), first)
        }
        _ => Err(Unsupported::new(
            "the UPDATE assigns columns of several tables",
            "update one table at a time",
        )),
    }
}

/// Finds the joined table with this name or alias.
fn factor_named(tables: &[TableWithJoins], name: &str) -> Result<(TableName, String), Unsupported> {
    let mut tables = plain_tables(tables);
    tables.retain(|table| table.reference == quote(name));
    // Tables of two databases can have the same name.
    match (tables.pop(), tables.is_empty()) {
        (Some(found), true) => Ok((found.table, found.reference)),
        _ => Err(several()),
    }
}
