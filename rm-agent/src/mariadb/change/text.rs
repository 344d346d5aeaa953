//! Builds the agent's statements from the text of an UPDATE or DELETE.

use crate::{
    at::{
        mysql::{
            statement::{Clause, Write},
            types::Class,
        },
        statement::WriteKind,
        table::Table,
    },
    error::Error,
    limits,
    mariadb::{
        images,
        plan::{consume_parameters, refuse},
    },
};

/// The user's statement, from which the agent's statements are built.
pub(super) struct Text<'a> {
    pub(super) sql: &'a str,
    pub(super) write: &'a Write,
}

/// The query that locks and reads a statement's rows. It takes all the user's parameters.
#[derive(Debug)]
pub(super) struct Locking {
    pub(super) outputs: Vec<String>,
    /// From the tables to the order.
    search: String,
    limit: Option<String>,
    /// The key columns that an UPDATE assigns, each with the output that holds its new value.
    pub(super) new_keys: Vec<(usize, usize)>,
}

impl Locking {
    pub(super) fn sql(&self, outputs: &[String], default_limit: &str) -> String {
        let limit = self.limit.as_deref().unwrap_or(default_limit);
        format!(
            "SELECT {} FROM {} {limit} FOR UPDATE",
            outputs.join(", "),
            self.search
        )
    }
}

/// A write with a place for a condition on the keys of its rows.
#[derive(Debug)]
pub(super) struct Restricted {
    before_keys: String,
    after_keys: String,
    /// None of the user's parameters follows that place, so the keys can be further parameters.
    pub(super) can_bind_keys: bool,
}

impl Restricted {
    pub(super) fn to(&self, keys: &str) -> String {
        format!("{}{keys}{}", self.before_keys, self.after_keys)
    }
}

impl Text<'_> {
    /// The text of a clause, with a newline so that a trailing comment cannot swallow what follows.
    fn of(&self, clause: &Clause) -> String {
        format!("{}\n", self.sql[clause.span.clone()].trim())
    }

    /// A clause with its keyword, if the statement has it.
    fn optional(&self, keyword: &str, clause: Option<&Clause>) -> Option<String> {
        clause.map(|clause| format!(" {keyword} {}", self.of(clause)))
    }

    pub(super) fn locking(&self, table: &Table) -> Result<Locking, Error> {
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
        let mut search = self.of(&write.target);
        if let Some(condition) = &write.condition {
            conditions.push(format!("({})", self.of(condition)));
        }
        if !conditions.is_empty() {
            search += &format!(" WHERE {}", conditions.join(" AND "));
        }
        if let Some(order) = &write.order {
            if order.parameters > 0 {
                return Err(refuse(
                    "its ORDER BY has a parameter",
                    "order by columns and constants only",
                ));
            }
            search += &format!(" ORDER BY {}", self.of(order));
        }
        Ok(Locking {
            outputs,
            search,
            limit: self.optional("LIMIT", write.limit.as_ref()),
            new_keys,
        })
    }

    /// The user's whole statement, with the keys as a last filter. `RAND()` is always between false
    /// and true, and hides the filter from the optimizer. The server therefore searches as it would
    /// without the filter, and raises the same errors, also for rows that do not match.
    pub(super) fn filtered(&self) -> Restricted {
        let write = self.write;
        let condition = write
            .condition
            .as_ref()
            .map(|clause| format!("({}) AND ", self.of(clause)));
        let limit = self.optional("LIMIT", write.limit.as_ref());
        Restricted {
            before_keys: format!(
                "{} WHERE {}(",
                self.of(&write.head),
                condition.unwrap_or_default()
            ),
            after_keys: format!(") > RAND(){}", self.ending(limit)),
            can_bind_keys: write
                .limit
                .as_ref()
                .is_none_or(|limit| limit.parameters == 0),
        }
    }

    /// The user's statement in a form that the server checks and plans as usual, but in which it
    /// evaluates the condition for no row.
    pub(super) fn without_values(&self) -> String {
        let write = self.write;
        let mut conditions = vec![
            if write.limit.is_some() {
                "TRUE"
            } else {
                "FALSE > RAND()"
            }
            .to_owned(),
        ];
        conditions.extend(
            write
                .condition
                .iter()
                .map(|clause| format!("({})", self.of(clause))),
        );
        conditions.extend(
            write
                .limit
                .iter()
                .flat_map(|limit| skip_parameters(limit.parameters)),
        );
        let ending = self.ending(write.limit.as_ref().map(|_| " LIMIT 0".to_owned()));
        format!(
            "{} WHERE {}{ending}",
            self.of(&write.head),
            conditions.join(" AND ")
        )
    }

    /// The clauses after the condition.
    fn ending(&self, limit: Option<String>) -> String {
        let returning = self.write.returning.clone();
        let returning = returning.map(|list| format!(" RETURNING {}", self.sql[list].trim()));
        let order = self.optional("ORDER BY", self.write.order.as_ref());
        [order, limit, returning].into_iter().flatten().collect()
    }

    /// The user's statement with the keys in place of its search. `name` is what it writes.
    pub(super) fn by_keys(&self, name: &str) -> Restricted {
        // `sql_safe_updates` would reject a write without a LIMIT if the server used no index for it.
        let limit = format!(" LIMIT {}", limits::MAX_ROWS_PER_BRANCH);
        let write = self.write;
        if write.joins && write.kind == WriteKind::Delete {
            // The rows are already known, so the joined tables need not be read again.
            let mut conditions: Vec<String> = skip_parameters(write.parameters).collect();
            conditions.push(String::new());
            let conditions = conditions.join(" AND ");
            return Restricted {
                before_keys: format!("DELETE FROM {name} WHERE {conditions}"),
                after_keys: limit,
                can_bind_keys: true,
            };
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
        if let Some(limit) = &write.limit {
            // Drop the LIMIT: the locking query has already applied it.
            conditions.extend(skip_parameters(limit.parameters));
        }
        conditions.push(String::new());
        Restricted {
            before_keys: format!(
                "{} WHERE {}",
                self.of(&write.head),
                conditions.join(" AND ")
            ),
            after_keys: self.ending((!write.joins).then_some(limit)),
            can_bind_keys: true,
        }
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
