//! Finds and repairs the damage that Accede's tables suffer in an application's schema dump.
//!
//! An ORM that dumps and loads a schema keeps only what its own model can express. Missing tables,
//! indexes and rows are left to the migrations, which add them.

use serde::Deserialize;
use sqlx::{PgPool, Row as _};

use super::{
    SQL,
    definitions::{self, Column, Definition},
};
use crate::error::Error;

/// Describes Accede's tables on the search path, as a JSON array of [`FoundTable`].
const DESCRIBE: &str = concat!(
    "WITH own AS (",
    include_str!("../own_tables.sql"),
    ")
SELECT coalesce(json_agg(json_build_object(
  'name', own.name, 'has_storage', c.reloptions IS NOT NULL,
  'may_read', has_table_privilege(c.oid, 'SELECT'),
  'columns', ARRAY(
    SELECT json_build_object('name', a.attname, 'not_null', a.attnotnull, 'identity', a.attidentity,
      'type_name', replace(format_type(a.atttypid, nullif(a.atttypmod, 6)),
                           'timestamp with time zone', 'timestamptz'),
      'default', pg_get_expr(d.adbin, d.adrelid),
      'sequence', pg_get_serial_sequence(c.oid::regclass::text, a.attname))
    FROM pg_catalog.pg_attribute a
    LEFT JOIN pg_catalog.pg_attrdef d ON (d.adrelid, d.adnum) = (a.attrelid, a.attnum)
    WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped),
  'unique', ARRAY(
    SELECT json_build_object(
      'primary_key', (SELECT quote_ident(k.conname) FROM pg_catalog.pg_constraint k
                      WHERE k.conindid = i.indexrelid AND k.contype = 'p'),
      'columns', (SELECT coalesce(string_agg(a.attname, ', ' ORDER BY k.place), '')
                  FROM unnest(i.indkey::int2[]) WITH ORDINALITY k(number, place)
                  JOIN pg_catalog.pg_attribute a ON a.attrelid = c.oid AND a.attnum = k.number))
    FROM pg_catalog.pg_index i WHERE i.indrelid = c.oid AND i.indisunique AND i.indpred IS NULL),
  'checks', ARRAY(SELECT conname FROM pg_catalog.pg_constraint WHERE conrelid = c.oid AND contype = 'c'),
  'triggers', ARRAY(SELECT tgname FROM pg_catalog.pg_trigger
                    WHERE tgrelid = c.oid AND (tgenabled = 'A' OR tgenabled = 'O' AND own.name <> 'undo_log')))), '[]')::text
FROM own JOIN pg_catalog.pg_class c ON c.oid = own.id WHERE pg_table_is_visible(c.oid)"
);

const ORDERING_TRIGGER: &str = "accede_outbox_order";

const UNDO_TRIGGER: &str = "accede_note_undone";

#[derive(Debug, Deserialize)]
struct FoundTable {
    name: String,
    has_storage: bool,
    may_read: bool,
    columns: Vec<FoundColumn>,
    unique: Vec<FoundIndex>,
    checks: Vec<String>,
    /// The enabled triggers. Those of `undo_log` must be ENABLE ALWAYS, to fire in an undo without
    /// triggers.
    triggers: Vec<String>,
}

#[derive(Debug, Default, Deserialize)]
struct FoundColumn {
    name: String,
    type_name: String,
    not_null: bool,
    default: Option<String>,
    /// The value of `pg_attribute.attidentity`; empty unless this is an identity column.
    identity: String,
    sequence: Option<String>,
}

#[derive(Debug, Deserialize)]
struct FoundIndex {
    /// The name of the constraint, if it is the primary key.
    primary_key: Option<String>,
    columns: String,
}

#[derive(Debug)]
struct Damage {
    /// The description of the damage for the user; `None` if it only affects performance.
    problem: Option<String>,
    repair: String,
}

impl Damage {
    fn new(problem: String, repair: String) -> Self {
        let problem = Some(problem);
        Self { problem, repair }
    }
}

/// Checks that Accede's tables still have the definitions that the migrations gave them.
///
/// # Errors
/// [`Error::Schema`] lists what is wrong.
pub(super) async fn check(pool: &PgPool) -> Result<(), Error> {
    let failed = || Error::database("checking the tables");
    let found = describe(pool).await.map_err(failed())?;
    let damage = find(&found).into_iter();
    let mut problems: Vec<String> = damage.filter_map(|damage| damage.problem).collect();
    if found.iter().any(has_lost_undo_trigger) {
        problems.push(format!(
            "the trigger {UNDO_TRIGGER} of undo_log is missing or not ENABLE ALWAYS"
        ));
    }
    if found.iter().any(|t| t.name == "accede_relay" && t.may_read) {
        let row = sqlx::raw_sql("SELECT FROM accede_relay").fetch_all(pool);
        if row.await.map_err(failed())?.is_empty() {
            problems.push("accede_relay has lost its row".to_owned());
        }
    }
    if problems.is_empty() {
        return Ok(());
    }
    let reason = problems.join(", and ");
    Err(Error::Schema { reason })
}

/// Whether `undo_log` has lost the trigger that migration 0008 creates; running the migration again
/// restores it.
fn has_lost_undo_trigger(table: &FoundTable) -> bool {
    table.name == "undo_log" && !table.triggers.iter().any(|name| name == UNDO_TRIGGER)
}

/// The SQL that repairs Accede's damaged tables. It must run ahead of the migrations, in the same
/// transaction.
pub(super) async fn repairs(pool: &PgPool) -> Result<String, sqlx::Error> {
    let damage = find(&describe(pool).await?);
    if damage.is_empty() {
        return Ok(String::new());
    }
    let repairs: Vec<String> = damage.into_iter().map(|damage| damage.repair).collect();
    // Limit the lock wait, because writers queue up behind a repair that waits for a long
    // transaction.
    Ok(format!(
        "SET LOCAL lock_timeout = '5s';\n{};\n",
        repairs.join(";\n")
    ))
}

async fn describe(pool: &PgPool) -> Result<Vec<FoundTable>, sqlx::Error> {
    let row = sqlx::raw_sql(DESCRIBE).fetch_one(pool).await?;
    serde_json::from_str(row.try_get(0)?).map_err(|error| sqlx::Error::Decode(error.into()))
}

fn find(tables: &[FoundTable]) -> Vec<Damage> {
    let mut damage = Vec::new();
    for wanted in definitions::read(SQL) {
        let Some(found) = tables.iter().find(|found| found.name == wanted.name) else {
            continue;
        };
        for column in &wanted.columns {
            damage.extend(of_column(found, column));
        }
        damage.extend(of_keys(found, &wanted));
        if let Some(storage) = wanted.storage.filter(|_| !found.has_storage) {
            damage.push(Damage {
                problem: None,
                repair: format!("ALTER TABLE {} SET {storage}", wanted.name),
            });
        }
        if wanted.name == "accede_outbox" {
            damage.extend(of_outbox(found));
        }
    }
    damage
}

fn of_column(table: &FoundTable, wanted: &Column<'_>) -> Option<Damage> {
    let (name, type_name) = (wanted.name, wanted.type_name);
    let (alter_table, place) = (
        format!("ALTER TABLE {}", table.name),
        format!("{}.{name}", table.name),
    );
    let missing = FoundColumn::default();
    let found = table.columns.iter().find(|found| found.name == name);
    let found = found.unwrap_or(&missing);
    let has_default = |default: &str| found.default.as_ref().is_some_and(|d| d.contains(default));
    let problem = if found.name.is_empty() {
        format!("{place} is missing")
    } else if found.type_name != type_name {
        format!("{place} has type {}, not {type_name}", found.type_name)
    } else if wanted.is_identity && found.identity != "a" {
        format!("{place} is not GENERATED ALWAYS AS IDENTITY")
    } else if wanted.not_null && !found.not_null {
        format!("{place} is not declared NOT NULL")
    } else {
        let lost = wanted.default.filter(|default| !has_default(default))?;
        format!("{place} does not default to {lost}")
    };

    // Whatever the problem is, the repair redefines the whole column.
    let alter = format!("{alter_table} ALTER {name}");
    let default = wanted.default.unwrap_or("NULL");
    let mut steps = vec![
        format!("{alter_table} ADD IF NOT EXISTS {name} {type_name} DEFAULT {default}"),
        format!("{alter} DROP IDENTITY IF EXISTS"),
        format!("{alter} DROP DEFAULT"),
    ];
    // Drop the sequence of a serial column, which is how some ORMs load an identity column.
    let sequence = found.sequence.iter().filter(|_| found.identity.is_empty());
    steps.extend(sequence.map(|sequence| format!("DROP SEQUENCE {sequence}")));
    steps.push(format!(
        "{alter} TYPE {type_name} USING {name}::{type_name}"
    ));
    steps.extend(wanted.default.map(|d| format!("{alter} SET DEFAULT {d}")));
    steps.extend(wanted.not_null.then(|| format!("{alter} SET NOT NULL")));
    if wanted.is_identity {
        steps.push(format!("{alter} ADD GENERATED ALWAYS AS IDENTITY"));
        steps.push(format!(
            "SELECT setval(pg_get_serial_sequence('{0}', '{name}'), max({name})) FROM {0} WHERE {name} > 0",
            table.name
        ));
    }
    Some(Damage::new(problem, steps.join(";\n")))
}

fn of_keys(found: &FoundTable, wanted: &Definition<'_>) -> Vec<Damage> {
    let (table, key) = (wanted.name, wanted.key);
    let mut damage = Vec::new();
    let mut indexes = found.unique.iter();
    let primary = indexes.find_map(|index| Some((index.primary_key.as_ref()?, &index.columns)));
    if !key.is_empty() && primary.is_none_or(|(_, columns)| columns != key) {
        let drop = primary.map(|(name, _)| format!("DROP CONSTRAINT {name}, "));
        let drop = drop.unwrap_or_default();
        damage.push(Damage::new(
            format!("the primary key of {table} is not ({key})"),
            format!("ALTER TABLE {table} {drop}ADD PRIMARY KEY ({key})"),
        ));
    }
    for columns in &wanted.unique {
        if !found.unique.iter().any(|index| index.columns == *columns) {
            damage.push(Damage::new(
                format!("{table} has no unique index on ({columns})"),
                format!("ALTER TABLE {table} ADD UNIQUE ({columns})"),
            ));
        }
    }
    damage
}

/// Finds an outbox that has lost part of its trigger and CHECK constraints. One migration adds them
/// all together, so the repair drops the remaining ones. An outbox with none of them has merely not
/// been upgraded yet.
fn of_outbox(found: &FoundTable) -> Option<Damage> {
    let names = SQL.split("ADD CONSTRAINT ").skip(1);
    let names = names.filter_map(|rest| rest.split_whitespace().next());
    let (present, lost): (Vec<&str>, Vec<&str>) = names
        .filter(|name| name.starts_with("accede_outbox_"))
        .partition(|name| found.checks.iter().any(|check| check == name));
    let has_trigger = found.triggers.iter().any(|name| name == ORDERING_TRIGGER);
    let problem = if has_trigger {
        format!("accede_outbox has lost its check {}", lost.first()?)
    } else if present.is_empty() {
        return None;
    } else {
        format!("the trigger {ORDERING_TRIGGER} of accede_outbox is missing or disabled")
    };
    let drops = present.into_iter();
    let drops = drops.map(|name| format!("ALTER TABLE accede_outbox DROP CONSTRAINT {name}"));
    let mut steps: Vec<String> = drops.collect();
    steps.push(format!(
        "DROP TRIGGER IF EXISTS {ORDERING_TRIGGER} ON accede_outbox"
    ));
    Some(Damage::new(problem, steps.join(";\n")))
}
