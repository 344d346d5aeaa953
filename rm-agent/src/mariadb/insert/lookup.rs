//! Builds a condition that finds rows by some of the values that an INSERT gives them.
//!
//! The agent can neither read nor reorder bound parameters. So the condition takes all those of the
//! INSERT, in their order, and ignores the ones that it does not need.

use crate::{
    at::{
        mysql::{insert::Cell, types::Class},
        table::Column,
    },
    mariadb::{
        keys::{any_of, in_list, needs_list},
        plan::consume_parameters,
        server::Server,
    },
};

/// What a column is compared with, for one row.
pub(super) struct Term {
    pub(super) value: String,
    /// The place in the row of the cell whose text is part of `value`.
    pub(super) cell: Option<usize>,
}

pub(super) struct Lookup<'a> {
    /// The columns and their compared expressions, in the order of their cells.
    columns: Vec<(&'a Column, String)>,
    /// The values, each with the number of unneeded parameters right before it.
    rows: Vec<Vec<(usize, String)>>,
    /// The number of parameters in the rows so far.
    passed: usize,
    /// The number of parameters up to the end of the last value.
    taken: usize,
}

impl<'a> Lookup<'a> {
    pub(super) fn new(columns: Vec<(&'a Column, String)>) -> Self {
        Self {
            columns,
            rows: Vec::new(),
            passed: 0,
            taken: 0,
        }
    }

    /// Follows the INSERT's next row. It has a term for each column, or none if it is not looked up.
    pub(super) fn add(&mut self, cells: &[Cell], terms: Vec<Term>) {
        let parameters = |cells: &[Cell]| cells.iter().map(|cell| cell.parameters).sum::<usize>();
        let mut row = Vec::with_capacity(terms.len());
        for Term { value, cell } in terms {
            let mut unneeded = 0;
            if let Some(place) = cell.filter(|&place| cells[place].parameters > 0) {
                unneeded = self.passed + parameters(&cells[..place]) - self.taken;
                self.taken += unneeded + cells[place].parameters;
            }
            row.push((unneeded, value));
        }
        self.rows.extend((!row.is_empty()).then_some(row));
        self.passed += parameters(cells);
    }

    /// The condition for an INSERT with this many parameters; `None` if no row is looked up.
    pub(super) fn condition(self, parameters: usize, server: Server) -> Option<String> {
        let condition = match self.rows.len() {
            0 => return None,
            rows if needs_list(rows, self.columns.iter().map(|(column, _)| *column)) => {
                self.list(server)
            }
            _ => self.alternatives(),
        };
        let mut terms = vec![condition.as_str()];
        terms.extend(consume_parameters(parameters - self.taken));
        Some(terms.join(" AND "))
    }

    fn alternatives(&self) -> String {
        let term = |((_, name), (unneeded, value)): (&(_, String), &(usize, String))| {
            let comparison = format!("{name} = {value}");
            [consume_parameters(*unneeded), vec![&comparison]]
                .concat()
                .join(" AND ")
        };
        any_of(
            self.rows
                .iter()
                .map(|row| self.columns.iter().zip(row).map(term).collect()),
        )
    }

    fn list(&self, server: Server) -> String {
        let item = |((column, _), (unneeded, value)): (&(&Column, _), &(usize, String))| {
            let value = match Class::from_number(column.type_oid) {
                // In a list, MariaDB would compare a quoted integer as a double.
                Some(Class::Signed | Class::Unsigned)
                    if server == Server::MariaDb && !value.starts_with("DEFAULT") =>
                {
                    exact_number(value)
                }
                _ => value.clone(),
            };
            match consume_parameters(*unneeded) {
                none if none.is_empty() => value,
                unneeded => format!("CASE WHEN {} THEN {value} END", unneeded.join(" AND ")),
            }
        };
        let rows = self
            .rows
            .iter()
            .map(|row| self.columns.iter().zip(row).map(item).collect());
        let mut rows: Vec<Vec<String>> = rows.collect();
        let mut columns: Vec<String> = self.columns.iter().map(|(_, name)| name.clone()).collect();
        let mut terms = Vec::new();
        // The server bisects only a list of constants, and `DEFAULT(column)` is none.
        for place in (0..columns.len()).rev() {
            let default = format!("DEFAULT({})", columns[place]);
            if columns.len() > 1 && rows.iter().all(|row| row[place] == default) {
                terms.push(format!("{} = {default}", columns.remove(place)));
                rows.iter_mut().for_each(|row| drop(row.remove(place)));
            }
        }
        terms.push(in_list(&columns, &rows));
        terms.join(" AND ")
    }
}

pub(super) fn exact_number(value: &str) -> String {
    format!("CAST({value} AS DECIMAL(65, 30))")
}

/// Converts a value to the form in which the column stores it, for a comparison.
pub(super) fn compared(column: &Column, value: &str) -> String {
    let class = Class::from_number(column.type_oid).unwrap_or(Class::Bytes);
    let type_name = &*column.type_name;
    match class {
        // MySQL rounds to seconds before it drops the time, which a cast to DATE does not.
        Class::Temporal if type_name == "date" => {
            format!("CAST(CAST(({value}) AS DATETIME) AS DATE)")
        }
        // The cast rounds or cuts the fraction as storing it does.
        Class::Temporal => format!(
            "CAST(({value}) AS {})",
            type_name.replace("timestamp", "datetime")
        ),
        // The cast pads the value with zero bytes.
        Class::Bytes if type_name.starts_with("binary(") => {
            format!("CAST(({value}) AS {type_name})")
        }
        _ => class
            .comparison(type_name)
            .replacen('?', &format!("({value})"), 1),
    }
}
