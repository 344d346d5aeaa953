//! Writes the query in which the database evaluates a statement's conditions on versions of rows.
//!
//! ```sql
//! SELECT DISTINCT t0.writer
//! FROM (SELECT v.writer, v.c2, stored.customer AS c1
//!       FROM (the versions) v JOIN orders stored ON stored.id = v.k0) t0
//! WHERE (t0.c1 = $1) AND (t0.c2 = 'new')
//! ```

use std::collections::{BTreeMap, BTreeSet};

use super::{Cell, versions::Version};
use crate::at::access::{
    Syntax,
    search::{Column, Condition, Piece, Probe, Relation, Sort},
};

/// How a database spells the parts of a probe.
pub(crate) trait Render {
    const SYNTAX: Syntax;

    fn quote(name: &str) -> String;

    /// An expression for a value of an image.
    fn value(&mut self, column: &Column, cell: Cell<'_>) -> Option<String>;

    /// An expression for one of the statement's parameters.
    fn parameter(&mut self, number: usize) -> Option<String>;

    /// Conditions that use up the parameters before this one, if they are counted by position.
    fn skip_to(&mut self, _number: usize) -> String {
        String::new()
    }

    /// A derived table `v` with these columns and rows.
    fn rows(names: &[String], rows: &[Vec<String>]) -> String {
        let select = |row: &Vec<String>| {
            let values = row.iter().zip(names);
            let values = values.map(|(value, name)| format!("{value} AS {name}"));
            format!("SELECT {}", Vec::from_iter(values).join(", "))
        };
        let selects = Vec::from_iter(rows.iter().map(select));
        format!("({}) v", selects.join(" UNION ALL "))
    }
}

pub(crate) struct Draft<'a> {
    pub(super) probe: &'a Probe,
    /// For each of its tables, the versions to use, or `None` for the stored rows.
    pub(super) sources: Vec<Option<&'a [Version<'a>]>>,
}

impl Draft<'_> {
    pub(crate) fn render<R: Render>(&self, render: &mut R) -> Option<String> {
        let mut sources = Vec::new();
        for (table, (relation, versions)) in self.probe.tables.iter().zip(&self.sources).enumerate()
        {
            let columns = self.probe.conditions.iter().flat_map(Condition::columns);
            let used = BTreeSet::from_iter(columns.filter(|it| it.0 == table).map(|it| it.1));
            let source = Source { relation, used };
            let query = match versions {
                Some(versions) => source.versions(render, versions)?,
                None => source.stored::<R>(&relation.schema),
            };
            sources.push(format!("({query}) t{table}"));
        }
        let mut sql = format!(
            "SELECT DISTINCT t0.writer FROM {} WHERE TRUE",
            sources.join(", ")
        );
        for condition in &self.probe.conditions {
            let first = condition.pieces.iter().find_map(|piece| match piece {
                Piece::Parameter(number) => Some(*number),
                Piece::Text(_) | Piece::Column(..) => None,
            });
            sql.extend(first.map(|number| render.skip_to(number)));
            sql += " AND (";
            for piece in &condition.pieces {
                match piece {
                    Piece::Text(text) => sql += text,
                    Piece::Column(table, column) => sql += &format!(" t{table}.c{column} "),
                    Piece::Parameter(number) => sql += &format!(" {} ", render.parameter(*number)?),
                }
            }
            sql += ")";
        }
        Some(sql)
    }
}

/// A table, and the positions of the columns that the conditions use.
struct Source<'a> {
    relation: &'a Relation,
    used: BTreeSet<usize>,
}

impl Source<'_> {
    fn table<R: Render>(&self, schema: &str) -> String {
        format!(
            "{}.{} stored_row",
            R::quote(schema),
            R::quote(&self.relation.name)
        )
    }

    fn stored_column<R: Render>(&self, position: usize) -> String {
        let column = &self.relation.columns[position];
        let name = format!("stored_row.{}", R::quote(&column.name));
        match column.sort {
            Sort::Presence => format!("CASE WHEN {name} IS NOT NULL THEN 1 END AS c{position}"),
            _ => format!("{name} AS c{position}"),
        }
    }

    fn stored<R: Render>(&self, schema: &str) -> String {
        let columns = self
            .used
            .iter()
            .map(|&it| format!(", {}", self.stored_column::<R>(it)));
        format!(
            "SELECT 0 AS writer{} FROM {}",
            String::from_iter(columns),
            self.table::<R>(schema)
        )
    }

    fn versions<R: Render>(&self, render: &mut R, versions: &[Version<'_>]) -> Option<String> {
        let mut alike: BTreeMap<_, Vec<&Version<'_>>> = BTreeMap::new();
        for version in versions {
            let recorded = Vec::from_iter(
                self.used
                    .iter()
                    .copied()
                    .filter(|&it| version.cells[it].is_some()),
            );
            alike
                .entry((version.schema, recorded))
                .or_default()
                .push(version);
        }
        // This gives the columns their types and collations.
        let mut sql = format!("{} WHERE FALSE", self.stored::<R>(versions.first()?.schema));
        for ((_, recorded), versions) in &alike {
            sql = format!(
                "{sql} UNION ALL {}",
                self.alike(render, recorded, versions)?
            );
        }
        Some(sql)
    }

    /// The query for versions that have the same `recorded` columns.
    fn alike<R: Render>(
        &self,
        render: &mut R,
        recorded: &[usize],
        versions: &[&Version<'_>],
    ) -> Option<String> {
        let (relation, first) = (self.relation, versions.first()?);
        let needs_stored = recorded.len() < self.used.len();
        if needs_stored && relation.hides_rows {
            return None;
        }
        let key_column = |(column, _): &Cell<'_>| {
            Some(&relation.columns[relation.column(&column.name, R::SYNTAX)?])
        };
        let key: Vec<&Column> = first
            .key
            .iter()
            .filter(|_| needs_stored)
            .map(key_column)
            .collect::<Option<_>>()?;
        let mut rows = Vec::new();
        for version in versions {
            let mut row = vec![version.writer.as_u64().to_string()];
            for &position in recorded {
                let (column, cell) = (&relation.columns[position], version.cells[position]?);
                row.push(match column.sort {
                    Sort::Presence => format!("NULLIF({}, 0)", u8::from(cell.1.is_some())),
                    _ => render.value(column, cell)?,
                });
            }
            for (column, &cell) in key.iter().zip(&version.key) {
                row.push(render.value(column, cell)?);
            }
            rows.push(row);
        }
        let names = recorded.iter().map(|position| format!("c{position}"));
        let names = names.chain((0..key.len()).map(|number| format!("k{number}")));
        let rows = R::rows(
            &Vec::from_iter(["writer".to_owned()].into_iter().chain(names)),
            &rows,
        );
        let column = |position: &usize| {
            if recorded.contains(position) {
                format!(", v.c{position}")
            } else {
                format!(", {}", self.stored_column::<R>(*position))
            }
        };
        let mut sql = format!(
            "SELECT v.writer{} FROM {rows}",
            String::from_iter(self.used.iter().map(column))
        );
        if needs_stored {
            let equal = |(number, column): (usize, &&Column)| {
                format!("stored_row.{} = v.k{number}", R::quote(&column.name))
            };
            let on = Vec::from_iter(key.iter().enumerate().map(equal)).join(" AND ");
            sql = format!("{sql} JOIN {} ON {on}", self.table::<R>(first.schema));
        }
        Some(sql)
    }
}
