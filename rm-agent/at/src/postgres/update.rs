//! Analyzes UPDATE, including UPDATE … FROM.

use sqlparser::ast::{
    Join, JoinConstraint, JoinOperator, TableFactor, TableWithJoins, Update, UpdateTableFromKind,
};

use super::analysis::{Reader, assigned_columns, single_table, table_name};
use crate::names::identifier;
use crate::{
    escrow,
    named::Expected,
    statement::{Analysis, Unsupported, Uses, WriteKind, WriteStatement},
    table::quote,
};

impl Reader<'_> {
    pub(crate) fn update(&self, update: &Update, uses: Uses) -> Result<Analysis, Unsupported> {
        self.no_reserved_names()?;
        let main = self.main_keyword("UPDATE")?;
        let (table, reference) = single_table(&update.table)?;
        let set = self
            .find(main, "SET")
            .ok_or_else(|| self.parser_mismatch())?;
        let from = self.find_from(set);
        let condition = self.find(set, "WHERE");
        let returning = self.find(set, "RETURNING");
        let clauses = [from, condition, returning];
        if from.is_some() != update.from.is_some()
            || condition.is_some() != update.selection.is_some()
            || returning.is_some() != update.returning.is_some()
            || !clauses.iter().flatten().is_sorted()
        {
            return Err(self.parser_mismatch());
        }
        let start = |index: usize| self.tokens[index].span.start;
        let end = |index: usize| self.tokens[index].span.end;
        let after_condition = returning.map_or(self.end(), start);
        let after_from = condition.map_or(after_condition, start);
        let wildcards = returning.map_or_else(Vec::new, |r| self.wildcards(r));
        let mut wildcard_sources = vec![reference.clone()];
        if !wildcards.is_empty()
            && let Some(UpdateTableFromKind::AfterSet(from)) = &update.from
        {
            wildcard_sources.extend(row_sources(from)?);
        }
        let deltas = escrow::deltas(update, identifier);
        Ok(Analysis::Write(Box::new(WriteStatement {
            kind: WriteKind::Update,
            aliased: has_alias(&update.table.relation),
            table,
            reference,
            assigned: assigned_columns(&update.assignments)?,
            deltas: deltas.columns,
            is_relative: deltas.is_relative,
            updates_on_conflict: false,
            expected: Expected::of_condition(update.selection.as_ref()),
            uses,
            prefix: 0..start(main),
            head: end(main)..start(set),
            body: end(set)..from.map_or(after_from, start),
            from: from.map(|f| end(f)..after_from),
            condition: condition.map(|c| end(c)..after_condition),
            returning: returning.map(|r| end(r)..self.end()),
            wildcards,
            wildcard_sources,
        })))
    }

    /// Finds the FROM clause of an UPDATE, skipping the FROM in IS DISTINCT FROM.
    fn find_from(&self, set: usize) -> Option<usize> {
        (set + 1..self.tokens.len()).find(|&i| {
            self.tokens[i].depth == 0 && self.word_at(i, "FROM") && !self.word_at(i - 1, "DISTINCT")
        })
    }

    fn wildcards(&self, returning: usize) -> Vec<usize> {
        (returning + 1..self.tokens.len())
            .filter(|&i| {
                let (token, before) = (&self.tokens[i], &self.tokens[i - 1]);
                token.depth == 0
                    && token.is_symbol('*')
                    && (i == returning + 1 || before.depth == 0 && before.is_symbol(','))
            })
            .map(|i| self.tokens[i].span.start)
            .collect()
    }
}

fn has_alias(factor: &TableFactor) -> bool {
    matches!(factor, TableFactor::Table { alias: Some(_), .. })
}

/// Whether `*` shows the columns on which two tables are joined only once.
fn merges_columns(join: &Join) -> bool {
    let (JoinOperator::Join(constraint)
    | JoinOperator::Inner(constraint)
    | JoinOperator::Left(constraint)
    | JoinOperator::LeftOuter(constraint)
    | JoinOperator::Right(constraint)
    | JoinOperator::RightOuter(constraint)
    | JoinOperator::FullOuter(constraint)) = &join.join_operator
    else {
        return false;
    };
    !matches!(constraint, JoinConstraint::On(_) | JoinConstraint::None)
}

/// Returns the names of a FROM clause's row sources, in the order in which `*` expands them.
fn row_sources(from: &[TableWithJoins]) -> Result<Vec<String>, Unsupported> {
    let unclear = || {
        Unsupported::new(
            "RETURNING * is not supported with this FROM clause",
            "list the columns to return",
        )
    };
    let mut names = Vec::new();
    for source in from {
        if source.joins.iter().any(merges_columns) {
            return Err(unclear());
        }
        for factor in
            std::iter::once(&source.relation).chain(source.joins.iter().map(|join| &join.relation))
        {
            let name = match factor {
                TableFactor::Table {
                    alias: Some(alias), ..
                }
                | TableFactor::Derived {
                    alias: Some(alias), ..
                }
                | TableFactor::Function {
                    alias: Some(alias), ..
                } => identifier(&alias.name),
                TableFactor::Table { name, .. } => table_name(name)?.name,
                _ => return Err(unclear()),
            };
            names.push(quote(&name));
        }
    }
    Ok(names)
}
