//! Builds the agent's statements from the text of an UPDATE or DELETE.

use crate::{
    at::{
        mysql::{
            NO_LIMIT, quote_qualified,
            statement::{Clause, Write},
            types::Class,
        },
        statement::WriteKind,
        table::Table,
    },
    error::Error,
    store::mariadb::{
        images,
        plan::{consume_parameters, refuse},
    },
};

/// The user's statement, from which the agent's statements are built.
pub(super) struct Text<'a> {
    pub(super) sql: &'a str,
    pub(super) write: &'a Write,
}

impl Text<'_> {
    /// The text of a clause, with a newline so that a trailing comment cannot swallow what follows.
    fn of(&self, clause: &Clause) -> String {
        format!("{}\n", self.sql[clause.span.clone()].trim())
    }

    /// Builds the query that locks and reads the rows. Also returns the key columns that get new
    /// values, each with the output column that holds the value.
    pub(super) fn locking(&self, table: &Table) -> Result<(String, Vec<(usize, usize)>), Error> {
        let write = self.write;
        let reference = write.joins.then_some(write.reference.as_str());
        let mut outputs = images::outputs_as(table, reference);
        let mut conditions = Vec::new();
        let mut new_keys = Vec::new();
        let mut left = write.head.parameters;
        if write.joins {
            // The parameters of the joined tables come first, then those of SET, which this query
            // does not use.
            left = left.saturating_sub(write.target.parameters);
            conditions.extend(skip_parameters(left));
        } else {
            for (number, value) in write.values.iter().enumerate() {
                match assigned_key(write, table, number) {
                    Some(position) => {
                        let text = self.of(&value.clause);
                        new_keys.push((position, outputs.len()));
                        outputs.push(new_value(table, position, write, number, &text)?);
                    }
                    None => outputs.extend(skip_parameters(value.clause.parameters)),
                }
                left = left.saturating_sub(value.clause.parameters);
            }
            outputs.extend(skip_parameters(left));
        }
        let (outputs, target) = (outputs.join(", "), self.of(&write.target));
        let mut sql = format!("SELECT {outputs} FROM {target}");
        if let Some(condition) = &write.condition {
            conditions.push(format!("({})", self.of(condition)));
        }
        if !conditions.is_empty() {
            sql += &format!(" WHERE {}", conditions.join(" AND "));
        }
        if let Some(order) = &write.order {
            if order.parameters > 0 {
                return Err(refuse(
                    "its ORDER BY has a parameter",
                    "order by columns and constants only",
                ));
            }
            sql += &format!(" ORDER BY {}", self.of(order));
        }
        sql += &match &write.limit {
            Some(limit) => format!(" LIMIT {} FOR UPDATE", self.of(limit)),
            None => format!(" {NO_LIMIT} FOR UPDATE"),
        };
        Ok((sql, new_keys))
    }

    /// Builds the text before and after the condition that restricts the user's statement to the
    /// locked rows.
    pub(super) fn restricted_to_keys(&self, table: &Table) -> (String, String) {
        let write = self.write;
        if write.joins && write.kind == WriteKind::Delete {
            // The rows are already known, so the joined tables need not be read again.
            let mut conditions: Vec<String> = skip_parameters(write.parameters).collect();
            conditions.push(String::new());
            let name = quote_qualified(&table.schema, &table.name);
            let conditions = conditions.join(" AND ");
            return (
                format!("DELETE FROM {name} WHERE {conditions}"),
                String::new(),
            );
        }
        let mut conditions = Vec::new();
        match &write.condition {
            // Keep the user's WHERE condition, because it says which rows of the other tables join
            // each row.
            Some(condition) if write.joins => {
                conditions.push(format!("({})", self.of(condition)));
            }
            // Drop the user's WHERE condition: it matched the locked rows, but might match other
            // rows if evaluated again.
            Some(condition) => conditions.extend(skip_parameters(condition.parameters)),
            None => {}
        }
        let mut after_keys = String::new();
        if let Some(order) = &write.order {
            after_keys += &format!(" ORDER BY {}", self.of(order));
        }
        if let Some(limit) = &write.limit {
            // Drop the LIMIT: the locking query has already applied it.
            conditions.extend(skip_parameters(limit.parameters));
        }
        if let Some(returning) = &write.returning {
            after_keys += &format!(" RETURNING {}", self.sql[returning.clone()].trim());
        }
        conditions.push(String::new());
        let head = self.of(&write.head);
        (
            format!("{head} WHERE {}", conditions.join(" AND ")),
            after_keys,
        )
    }
}

pub(super) fn skip_parameters(parameters: usize) -> impl Iterator<Item = String> {
    consume_parameters(parameters)
        .into_iter()
        .map(str::to_owned)
}

/// The key column that assignment `number` sets, if it sets one.
fn assigned_key(write: &Write, table: &Table, number: usize) -> Option<usize> {
    let name = write.assigned.get(number)?;
    let mut key = table.key.iter().copied();
    key.find(|&position| table.columns[position].name.eq_ignore_ascii_case(name))
}

/// The expression that computes a key column's new value, in the format of row images.
fn new_value(
    table: &Table,
    position: usize,
    write: &Write,
    number: usize,
    text: &str,
) -> Result<String, Error> {
    let column = &table.columns[position];
    let refused = |what: &str| {
        Err(refuse(
            format!(
                "the UPDATE assigns the primary key column {} {what}",
                column.name
            ),
            "DELETE the row and INSERT it again",
        ))
    };
    let Some(names) = &write.values[number].names else {
        return refused("a value that is not made of column names, constants and operators only");
    };
    // An assignment in SET sees the results of earlier assignments. The locking query, which
    // computes the new key, does not.
    let earlier = write.assigned[..number]
        .iter()
        .map(|name| name.to_lowercase());
    if earlier.into_iter().any(|name| names.contains(&name)) {
        return refused("a value that depends on a column assigned earlier in the statement");
    }
    let twice = (0..number).any(|other| assigned_key(write, table, other) == Some(position));
    if twice {
        return refused("twice");
    }
    let charset = column.type_name.split('|').nth(1).unwrap_or("utf8mb4");
    match Class::from_number(column.type_oid) {
        Some(Class::Text) => Ok(format!("CAST(CONVERT(({text}) USING {charset}) AS BINARY)")),
        Some(Class::Decimal) => {
            let cast = Class::Decimal.comparison(&column.type_name);
            let cast = cast.replacen('?', &format!("({text})"), 1);
            Ok(format!("CAST({cast} AS BINARY)"))
        }
        Some(Class::Literal) => Ok(format!("CAST(({text}) AS CHAR)")),
        Some(Class::Signed | Class::Unsigned | Class::Temporal | Class::Bytes) => {
            Ok(format!("CAST(({text}) AS BINARY)"))
        }
        Some(Class::Number | Class::Float | Class::Weight | Class::Json) | None => {
            refused("a value of a type that does not compare exactly")
        }
    }
}
