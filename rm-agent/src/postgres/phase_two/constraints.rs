//! Checks foreign keys and deferrable unique constraints after an undo without triggers.
//!
//! PostgreSQL enforces both with triggers, so they are off as well. A violation makes the branch
//! stuck. The checks run under READ COMMITTED, and are safe against plain writers as follows:
//!
//! | A plain writer … | Why no violation can commit |
//! |---|---|
//! | references a row that the undo removes | Its own check locks that row FOR KEY SHARE. If it was first, the undo's FOR UPDATE has waited for it, and the check sees its row. Otherwise it waits, and fails. |
//! | removes the parent of a restored row | The check locks the parent FOR KEY SHARE. If the writer was first, the check waits and finds no parent. Otherwise the writer waits, and its own check sees the restored row. |
//! | writes a value that the undo restores in a deferrable unique index | If it was first, it saw no conflict and will not look again, and its row is invisible. So the undo locks the table against writers before it starts. |

use sqlx::{AssertSqlSafe, PgConnection, Row as _, postgres::PgRow};

use super::{
    super::{
        catalog::key_join,
        values::{Bound, padded},
    },
    PhaseTwoError,
    rows::Step,
    table::{CurrentTable, changed},
};
use crate::at::{
    codec::{UndoRow, UndoTable},
    image::RowImage,
    table::quote,
};

/// How many rows one query checks.
const ROWS_PER_CHECK: usize = 512;

/// A constraint that restoring rows of a table can violate.
pub(super) struct Constraint {
    /// `references` for a foreign key from the table, `referenced` for a foreign key to it, or
    /// `unique`.
    kind: String,
    name: String,
    /// The table on the other side of a foreign key.
    other: String,
    /// The table's own columns in the constraint; empty if one of them is generated.
    columns: Vec<String>,
    /// The SQL condition that joins the aliases `accede_parent` and `accede_child`. For a unique
    /// constraint, both aliases are the table itself.
    condition: String,
    /// The SQL condition under which a referencing row (`accede_child`) must have a parent row.
    needs_parent: String,
}

const CONSTRAINTS_SQL: &str = concat!(
    "
SELECT s.kind, k.conname::text,
       concat(CASE WHEN o.relkind = 'r' THEN 'ONLY ' END, o.relnamespace::regnamespace, '.',
              quote_ident(o.relname)),
       (SELECT CASE WHEN bool_or(a.attgenerated <> '') THEN '{}' ELSE array_agg(a.attname::text) END
        FROM pg_catalog.pg_attribute a WHERE a.attrelid = s.own AND a.attnum = ANY (s.columns)),
       CASE WHEN k.contype = 'f' THEN ",
    key_join!(),
    " ELSE (
         SELECT string_agg(format(
                  '(accede_parent.%1$I OPERATOR(%2$s.%3$s) accede_child.%1$I OR %4$s '
                  'AND accede_parent.%1$I IS NULL AND accede_child.%1$I IS NULL)',
                  a.attname, e.oprnamespace::regnamespace, e.oprname,
                  coalesce(to_jsonb(i) ->> 'indnullsnotdistinct', 'false')), ' AND ')
         FROM pg_catalog.pg_index i CROSS JOIN generate_series(0, i.indnkeyatts - 1) part
         JOIN pg_catalog.pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = i.indkey[part]
         JOIN pg_catalog.pg_opclass c ON c.oid = i.indclass[part]
         JOIN pg_catalog.pg_amop m ON m.amopfamily = c.opcfamily AND m.amopstrategy = 3
              AND m.amoplefttype = c.opcintype AND m.amoprighttype = c.opcintype
         JOIN pg_catalog.pg_operator e ON e.oid = m.amopopr
         WHERE i.indexrelid = k.conindid) END,
       (SELECT format('num_nulls(%s) < %s', string_agg(format('accede_child.%I', a.attname), ', '),
                      CASE WHEN k.confmatchtype = 'f' THEN count(*) ELSE 1 END)
        FROM pg_catalog.pg_attribute a WHERE a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey))
FROM pg_catalog.pg_constraint k
CROSS JOIN LATERAL (
  SELECT 'references', k.conrelid, k.confrelid, k.conkey WHERE k.contype = 'f'
  UNION ALL SELECT 'referenced', k.confrelid, k.conrelid, k.confkey WHERE k.contype = 'f'
  UNION ALL SELECT 'unique', k.conrelid, k.conrelid, k.conkey
            WHERE k.contype IN ('p', 'u') AND k.condeferrable
) s(kind, own, other, columns)
JOIN pg_catalog.pg_class o ON o.oid = s.other
WHERE to_regclass($1) IN (k.conrelid, k.confrelid) AND s.own = to_regclass($1) AND k.conparentid = 0
  AND coalesce((to_jsonb(k) ->> 'conenforced')::boolean, true)
ORDER BY k.conname"
);

/// Disables triggers for this transaction. Returns the constraints of each table.
pub(super) async fn disable_triggers(
    connection: &mut PgConnection,
    tables: &[CurrentTable],
) -> Result<Vec<Vec<Constraint>>, sqlx::Error> {
    let mut all = Vec::with_capacity(tables.len());
    let mut statements = "SET LOCAL session_replication_role = replica".to_owned();
    for CurrentTable {
        undo: table, name, ..
    } in tables
    {
        let constraints = sqlx::query(CONSTRAINTS_SQL).bind(name);
        let constraints = constraints.try_map(|row| Constraint::read(&row));
        let constraints: Vec<Constraint> = constraints.fetch_all(&mut *connection).await?;
        let may_collide = |constraint: &Constraint| {
            let restores = |row: &UndoRow| {
                let (now, wanted) = (row.after.as_ref(), row.before.as_ref());
                constraint.is_only_in(table, wanted, now)
            };
            constraint.kind == "unique" && table.rows.iter().any(restores)
        };
        if constraints.iter().any(may_collide) {
            statements += &format!("; LOCK TABLE {name} IN SHARE ROW EXCLUSIVE MODE");
        }
        all.push(constraints);
    }
    sqlx::raw_sql(AssertSqlSafe(statements))
        .execute(connection)
        .await?;
    Ok(all)
}

/// A query that returns a row if the undo has violated a constraint.
pub(super) struct Check {
    bound: Bound,
    sql: String,
    violation: String,
}

impl Check {
    pub(super) async fn run(self, connection: &mut PgConnection) -> Result<(), PhaseTwoError> {
        if self.bound.fetch(connection, self.sql).await?.is_empty() {
            return Ok(());
        }
        Err(PhaseTwoError::stuck(format!(
            "{}; correct the rows and repair with retry, or accept them as they are",
            self.violation
        )))
    }
}

/// Builds the queries that look for constraint violations once the rows in `steps` are restored.
/// `constraints` has one list for each table.
pub(super) fn checks(
    constraints: &[Vec<Constraint>],
    tables: &[CurrentTable],
    steps: &[Step],
) -> Result<Vec<Check>, PhaseTwoError> {
    let mut checks = Vec::new();
    for (number, (constraints, table)) in constraints.iter().zip(tables).enumerate() {
        for constraint in constraints {
            let of_step = |step: &'_ Step| {
                let (mut has, mut lacks) = (step.target.as_ref(), step.current.as_ref());
                if constraint.kind == "referenced" {
                    (has, lacks) = (lacks, has);
                }
                has.filter(|_| constraint.is_only_in(&table.undo, has, lacks))
                    .cloned()
            };
            let steps = steps.iter().filter(|step| step.table == number);
            let rows: Vec<RowImage> = steps.filter_map(of_step).collect();
            for rows in rows.chunks(ROWS_PER_CHECK) {
                checks.push(constraint.check(table, &rows.iter().collect::<Vec<_>>())?);
            }
        }
    }
    Ok(checks)
}

impl Constraint {
    fn read(row: &PgRow) -> Result<Self, sqlx::Error> {
        Ok(Self {
            kind: row.try_get(0)?,
            name: row.try_get(1)?,
            other: row.try_get(2)?,
            columns: row.try_get(3)?,
            condition: row.try_get(4)?,
            needs_parent: row.try_get(5)?,
        })
    }

    /// Whether `row` may have values in the constraint's columns that `other`, another version of
    /// the same row, does not have.
    fn is_only_in(
        &self,
        table: &UndoTable,
        row: Option<&RowImage>,
        other: Option<&RowImage>,
    ) -> bool {
        let (Some(row), Some(other)) = (row, other) else {
            return row.is_some();
        };
        let mut columns = table.columns.iter().enumerate();
        columns.any(|(position, column)| {
            let counts =
                self.columns.is_empty() || self.columns.iter().any(|c| **c == *column.name);
            counts && row.values[position] != other.values[position]
        })
    }

    /// Builds the query that looks for violations of this constraint. For a foreign key to the
    /// table, `rows` are the images from before the undo; otherwise those from after it.
    fn check(&self, table: &CurrentTable, rows: &[&RowImage]) -> Result<Check, PhaseTwoError> {
        let Self {
            name,
            other,
            condition,
            needs_parent,
            ..
        } = self;
        let (own, shown) = (&table.name, other.trim_start_matches("ONLY "));
        let mut bound = Bound::default();
        let (sql, violation) = match self.kind.as_str() {
            "references" => (
                format!(
                    "SELECT FROM {own} AS accede_child WHERE {} AND {needs_parent} AND NOT EXISTS \
                     (SELECT FROM {other} AS accede_parent WHERE {condition} FOR KEY SHARE)",
                    table.keys_condition(&mut bound, rows)
                ),
                format!(
                    "a restored row of {own} would reference a row of {shown} that no longer \
                     exists (foreign key {name})"
                ),
            ),
            "referenced" => (
                format!(
                    "SELECT FROM {} JOIN {other} AS accede_child ON {condition} WHERE NOT EXISTS \
                     (SELECT FROM {own} AS accede_parent WHERE {condition})",
                    self.values(table, rows, &mut bound)?
                ),
                format!(
                    "rows of {shown} reference a row of {own} that the undo would remove (foreign \
                     key {name})"
                ),
            ),
            _ => (
                format!(
                    "SELECT FROM {own} AS accede_child WHERE {} AND \
                     1 < (SELECT count(*) FROM {own} AS accede_parent WHERE {condition})",
                    table.keys_condition(&mut bound, rows)
                ),
                format!(
                    "another row of {own} has taken the value of a restored row (unique \
                     constraint {name})"
                ),
            ),
        };
        Ok(Check {
            bound,
            sql: sql + " LIMIT 1",
            violation,
        })
    }

    /// The referenced values of these rows, as the table `accede_parent`.
    fn values(
        &self,
        table: &CurrentTable,
        rows: &[&RowImage],
        bound: &mut Bound,
    ) -> Result<String, PhaseTwoError> {
        let recorded = &table.undo.columns;
        let position = |name: &String| recorded.iter().position(|column| *column.name == **name);
        let positions: Option<Vec<usize>> = self.columns.iter().map(position).collect();
        let positions = positions.filter(|positions| !positions.is_empty());
        let positions = positions
            .ok_or_else(|| changed(&table.name, "a foreign key references a new column"))?;
        let of_row = |row: &&RowImage| {
            let values = positions
                .iter()
                .map(|&at| bound.add(&recorded[at], &row.values[at]));
            format!("({})", values.collect::<Vec<_>>().join(", "))
        };
        let values: Vec<String> = padded(rows).map(of_row).collect();
        let names: Vec<String> = self.columns.iter().map(|name| quote(name)).collect();
        let (values, names) = (values.join(", "), names.join(", "));
        Ok(format!("(VALUES {values}) AS accede_parent({names})"))
    }
}
