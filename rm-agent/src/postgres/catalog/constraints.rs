//! Reads the unique indexes, exclusion constraints and foreign keys that determine a row's locks.
//!
//! The periods of a temporal key conflict and refer to each other by overlapping, so they must not
//! tell locks apart. A period is therefore locked as its plain column instead of its hash: a range
//! has [`Equality::Unknown`], under which all values share one lock.

use sqlx::{PgConnection, Row as _, postgres::PgRow};

use super::{equality, positions};
use crate::at::{
    statement::TableName,
    table::{
        Computed, Equality, IncomingKey, OutgoingKey, ReferentialAction, Table, UniqueIndex,
        ValueType, quote, referenced_index,
    },
};

/// The result type of `hash_record_extended`.
const HASH: ValueType = ValueType {
    oid: 20,
    equality: Equality::Bytes,
};

/// The properties of a value that determine how its lock key is computed.
#[derive(Clone, Debug)]
pub(super) struct ValueKind {
    value_type: ValueType,
    /// The database has a hash function for the value's type, under which equal values have equal
    /// hashes.
    hashes: bool,
    /// The quoted name of the value's collation, if that treats different strings as equal.
    collation: Option<String>,
}

impl ValueKind {
    /// Reads the output of `value_kind!`, starting at the column `first`.
    pub(super) fn read(row: &PgRow, first: usize) -> Result<Self, sqlx::Error> {
        let type_oid: i64 = row.try_get(first)?;
        let base: i64 = row.try_get(first + 1)?;
        let kind: String = row.try_get(first + 2)?;
        let has_length = row.try_get::<i32, _>(first + 3)? >= 0;
        let collation: Option<String> = row.try_get(first + 4)?;
        Ok(Self {
            value_type: ValueType {
                oid: u32::try_from(type_oid).unwrap_or_default(),
                equality: match collation {
                    None => equality(base, &kind, has_length),
                    Some(_) => Equality::Unknown,
                },
            },
            hashes: row.try_get(first + 5)?,
            collation,
        })
    }

    pub(super) fn value_type(&self) -> ValueType {
        self.value_type
    }

    /// Returns the position in a row image of the data that this value's lock key is built from,
    /// and adds a computed value if needed. `column` is the value's own position, if images contain
    /// it.
    fn lock_position(&self, table: &mut Table, column: Option<usize>, value: &str) -> usize {
        if self.value_type.equality != Equality::Unknown {
            return column.unwrap_or_else(|| compute(table, value.to_owned(), self.value_type));
        }
        let collate = match &self.collation {
            Some(name) => format!(" COLLATE {name}"),
            None => String::new(),
        };
        let (made, value_type) = if self.hashes {
            let row = format!("ROW(({value}){collate})");
            (format!("pg_catalog.hash_record_extended({row}, 0)"), HASH)
        } else {
            // The type can be neither compared by bytes nor hashed, so all values except NULL share
            // one lock.
            ("true".to_owned(), self.value_type)
        };
        let made = format!("CASE WHEN pg_catalog.num_nulls({value}) = 0 THEN {made} END");
        compute(table, made, value_type)
    }
}

/// Adds an expression that the database computes for each image. Returns its position, which
/// follows the table's columns.
fn compute(table: &mut Table, expression: String, value_type: ValueType) -> usize {
    let computed = Computed {
        expression: expression.into(),
        value_type,
    };
    let known = table.computed.iter().position(|known| *known == computed);
    let position = known.unwrap_or_else(|| {
        table.computed.push(computed);
        table.computed.len() - 1
    });
    table.columns.len() + position
}

/// Reads the name and `ValueKind` (how values compare) of each column of a table or index.
async fn read_kinds(
    connection: &mut PgConnection,
    relation: i64,
) -> Result<Vec<(String, ValueKind)>, sqlx::Error> {
    let columns = sqlx::query(KINDS_SQL).bind(relation);
    let columns = columns.fetch_all(connection).await?;
    let kind = |row: &PgRow| Ok((row.try_get(0)?, ValueKind::read(row, 1)?));
    columns.iter().map(kind).collect()
}

/// Reads the unique indexes and exclusion constraints into `table`, whose columns must already be
/// read. `kinds` says how the values of each column compare.
pub(super) async fn read_indexes(
    connection: &mut PgConnection,
    table: &mut Table,
    kinds: &[ValueKind],
) -> Result<(), sqlx::Error> {
    let parts = sqlx::query(INDEXES_SQL).bind(i64::from(table.oid));
    let parts = parts.fetch_all(&mut *connection).await?;
    let name = |part: &PgRow| part.try_get::<String, _>(0);
    for of_index in parts.chunk_by(|a, b| name(a).ok() == name(b).ok()) {
        read_index(connection, table, kinds, of_index).await?;
    }
    Ok(())
}

async fn read_index(
    connection: &mut PgConnection,
    table: &mut Table,
    kinds: &[ValueKind],
    parts: &[PgRow],
) -> Result<(), sqlx::Error> {
    let first = &parts[0];
    let mut depends_on = positions(table, &first.try_get::<Vec<String>, _>(3)?)?;
    let mut own_kinds = Vec::new();
    let (mut columns, mut locked) = (Vec::new(), Vec::new());
    for (number, part) in parts.iter().enumerate() {
        let column: Option<String> = part.try_get(4)?;
        let column = column.map(|name| positions(table, &[name])).transpose()?;
        let column = column.map(|found| found[0]);
        columns.extend(column);
        // In an exclusion constraint, only the parts compared for equality can rule out a conflict.
        if !part.try_get::<bool, _>(6)? {
            continue;
        }
        let expression: String = part.try_get(5)?;
        // An index may have another collation than its column, and treat more values as equal.
        let compares_otherwise: bool = part.try_get(8)?;
        let kind = match column {
            Some(column) if !compares_otherwise => &kinds[column],
            _ => {
                if own_kinds.is_empty() {
                    own_kinds = read_kinds(connection, part.try_get(7)?).await?;
                }
                let kind = own_kinds.get(number).map(|(_, kind)| kind);
                kind.ok_or_else(|| sqlx::Error::ColumnNotFound(expression.clone()))?
            }
        };
        locked.push(kind.lock_position(table, column, &expression));
    }
    let is_primary: bool = first.try_get(1)?;
    if is_primary || first.try_get(9)? {
        if locked != columns {
            let is_temporal: bool = first.try_get(10)?;
            table.key_lock.clone_from(&locked);
            table
                .key_lock
                .extend(columns.last().filter(|_| is_temporal));
        }
        table.key.clone_from(&columns);
    }
    if is_primary {
        return Ok(());
    }
    depends_on.retain(|column| !locked.contains(column));
    table.unique.push(UniqueIndex {
        name: first.try_get::<String, _>(0)?.into(),
        columns: locked,
        depends_on,
        nulls_are_equal: first.try_get(2)?,
    });
    Ok(())
}

/// Reads the foreign keys that reference the table, and defines row locks for the referenced
/// values.
pub(super) async fn read_incoming(
    connection: &mut PgConnection,
    table: &mut Table,
    kinds: &[ValueKind],
) -> Result<(), sqlx::Error> {
    let keys = sqlx::query(INCOMING_SQL).bind(i64::from(table.oid));
    let mut periods = Vec::new();
    for key in &keys.fetch_all(connection).await? {
        periods = positions(table, &key.try_get::<Vec<String>, _>(9)?)?;
        let key = incoming_key(table, key)?;
        table.incoming.push(key);
    }
    let referenced: Vec<usize> = table
        .incoming
        .iter()
        .flat_map(|key| key.columns.clone())
        .collect();
    // Always record the referenced columns: an undo with triggers disabled needs their values to
    // check the foreign keys itself.
    table.recorded.clone_from(&referenced);
    let locked: Vec<(usize, usize)> = referenced
        .into_iter()
        .filter(|column| !periods.contains(column))
        .map(|column| {
            let value = quote(&table.columns[column].name);
            let position = kinds[column].lock_position(table, Some(column), &value);
            (column, position)
        })
        .collect();
    table.lock_referenced(|column| {
        let found = locked.iter().find(|(known, _)| *known == column);
        found.map_or(column, |(_, position)| *position)
    });
    // A changed period leaves the lock key as it is, but covers other referencing rows.
    for index in &mut table.unique {
        let own = periods
            .iter()
            .filter(|period| index.columns.contains(period));
        index.depends_on.extend(own);
    }
    Ok(())
}

fn incoming_key(table: &Table, row: &PgRow) -> Result<IncomingKey, sqlx::Error> {
    let action = |code: String| match code.as_str() {
        "c" => ReferentialAction::Cascade,
        "n" | "d" => ReferentialAction::Set,
        _ => ReferentialAction::Refuse,
    };
    Ok(IncomingKey {
        constraint: row.try_get::<String, _>(0)?.into(),
        child: row.try_get::<String, _>(1)?.into(),
        child_table: TableName::qualified(row.try_get(6)?, row.try_get(7)?),
        join: row.try_get::<String, _>(8)?.into(),
        index: None,
        child_columns: row
            .try_get::<Vec<String>, _>(2)?
            .into_iter()
            .map(Into::into)
            .collect(),
        columns: positions(table, &row.try_get::<Vec<String>, _>(3)?)?,
        on_delete: action(row.try_get(4)?),
        on_update: action(row.try_get(5)?),
    })
}

/// Reads the table's own foreign keys, which identify the parent rows that its rows depend on.
pub(super) async fn read_outgoing(
    connection: &mut PgConnection,
    table: &mut Table,
    kinds: &[ValueKind],
) -> Result<(), sqlx::Error> {
    let parts = sqlx::query(OUTGOING_SQL).bind(i64::from(table.oid));
    let parts = parts.fetch_all(&mut *connection).await?;
    let name = |part: &PgRow| part.try_get::<String, _>(0);
    for of_key in parts.chunk_by(|a, b| name(a).ok() == name(b).ok()) {
        let (mut names, mut columns) = (Vec::new(), Vec::new());
        let mut others = Vec::new();
        for part in of_key {
            let referenced: String = part.try_get(4)?;
            let column = positions(table, &[part.try_get(3)?])?[0];
            let mut value = quote(&table.columns[column].name);
            let is_period: bool = part.try_get(8)?;
            let position = if is_period {
                column
            } else if part.try_get(7)? {
                kinds[column].lock_position(table, Some(column), &value)
            } else {
                // Cast the value to the type of the referenced column.
                value = format!("({value})::{}", part.try_get::<String, _>(5)?);
                if others.is_empty() {
                    others = read_kinds(connection, part.try_get(6)?).await?;
                }
                let kind = others.iter().find(|(name, _)| *name == referenced);
                let kind = kind.ok_or_else(|| sqlx::Error::ColumnNotFound(referenced.clone()))?;
                kind.1.lock_position(table, None, &value)
            };
            columns.push(position);
            names.push(referenced);
        }
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        table.outgoing.push(OutgoingKey {
            schema: of_key[0].try_get::<String, _>(1)?.into(),
            table: of_key[0].try_get::<String, _>(2)?.into(),
            index: referenced_index(&names),
            columns,
        });
    }
    Ok(())
}

/// Returns one row for each column or expression of each unique or exclusion index.
const INDEXES_SQL: &str = "
SELECT x.relname::text, i.indisprimary,
       coalesce((to_jsonb(i) ->> 'indnullsnotdistinct')::boolean, false),
       -- What its condition and its expressions look at, and its columns.
       ARRAY(SELECT c.attname::text FROM pg_catalog.pg_attribute c
             WHERE (i.indpred IS NOT NULL OR i.indexprs IS NOT NULL OR i.indisexclusion)
               AND c.attrelid = i.indrelid AND c.attnum > 0 AND NOT c.attisdropped
               AND (c.attnum = ANY (i.indkey::int2[])
                    OR EXISTS (SELECT FROM pg_catalog.pg_depend d
                               WHERE d.classid = 'pg_catalog.pg_class'::regclass
                                 AND d.objid = i.indexrelid
                                 AND d.refclassid = 'pg_catalog.pg_class'::regclass
                                 AND d.refobjid = i.indrelid AND d.refobjsubid = c.attnum))),
       (SELECT c.attname::text FROM pg_catalog.pg_attribute c
        WHERE k.num > 0 AND c.attrelid = i.indrelid AND c.attnum = k.num),
       pg_catalog.pg_get_indexdef(i.indexrelid, k.part::int, false),
       CASE WHEN i.indisexclusion THEN k.num > 0 AND EXISTS (
              SELECT FROM pg_catalog.pg_constraint x
              JOIN pg_catalog.pg_amop o ON o.amopopr = x.conexclop[k.part] AND o.amopstrategy = 3
              JOIN pg_catalog.pg_am m ON m.oid = o.amopmethod AND m.amname = 'btree'
              WHERE x.conindid = i.indexrelid AND x.contype <> 'f')
            ELSE (SELECT o.opcdefault OR o.opcnamespace = 'pg_catalog'::regnamespace
                  FROM pg_catalog.pg_opclass o WHERE o.oid = i.indclass[k.part - 1]) END,
       i.indexrelid::int8,
       EXISTS (SELECT FROM pg_catalog.pg_collation l
               WHERE l.oid = i.indcollation[k.part - 1] AND NOT l.collisdeterministic),
       -- Without a primary key, the oldest index that could be one identifies the rows.
       i.indexrelid IS NOT DISTINCT FROM (
         SELECT u.indexrelid FROM pg_catalog.pg_index u
         WHERE u.indrelid = i.indrelid AND (u.indisprimary OR u.indisunique AND u.indisvalid
           AND u.indimmediate AND u.indpred IS NULL AND u.indexprs IS NULL AND NOT EXISTS (
             SELECT FROM generate_series(0, u.indnkeyatts - 1) part
             JOIN pg_catalog.pg_attribute c ON c.attrelid = u.indrelid AND c.attnum = u.indkey[part]
             JOIN pg_catalog.pg_opclass o ON o.oid = u.indclass[part]
             WHERE NOT c.attnotnull OR NOT o.opcdefault OR u.indcollation[part] <> c.attcollation))
         ORDER BY u.indisprimary DESC, u.indexrelid LIMIT 1),
       i.indisunique AND i.indisexclusion
FROM pg_catalog.pg_index i JOIN pg_catalog.pg_class x ON x.oid = i.indexrelid
CROSS JOIN LATERAL unnest(i.indkey::int2[]) WITH ORDINALITY k(num, part)
WHERE i.indrelid = $1::int8::oid AND (i.indisunique OR i.indisexclusion)
  AND k.part <= i.indnkeyatts
ORDER BY x.relname, k.part";

/// Returns the name of each column of a table or index, and how its values compare.
const KINDS_SQL: &str = concat!(
    "
SELECT a.attname::text, ",
    value_kind!("a.attcollation"),
    "
FROM pg_catalog.pg_attribute a
",
    type_of_value!(),
    "
WHERE a.attrelid = $1::int8::oid AND a.attnum > 0 AND NOT a.attisdropped
ORDER BY a.attnum"
);

/// An array of the columns that are declared WITHOUT OVERLAPS in the table that `k` references.
macro_rules! referenced_periods {
    () => {
        "ARRAY(SELECT p.attname::text FROM pg_catalog.pg_index i JOIN pg_catalog.pg_attribute p
                 ON p.attrelid = i.indrelid AND p.attnum = i.indkey[i.indnkeyatts - 1]
               WHERE i.indrelid = k.confrelid AND i.indisunique AND i.indisexclusion)"
    };
}

const INCOMING_SQL: &str = concat!(
    "
SELECT k.conname::text, quote_ident(n.nspname) || '.' || quote_ident(c.relname),
       ARRAY(SELECT a.attname::text FROM unnest(k.conkey) WITH ORDINALITY u(num, ord)
             JOIN pg_catalog.pg_attribute a ON a.attrelid = k.conrelid AND a.attnum = u.num
             ORDER BY u.ord),
       ARRAY(SELECT a.attname::text FROM unnest(k.confkey) WITH ORDINALITY u(num, ord)
             JOIN pg_catalog.pg_attribute a ON a.attrelid = k.confrelid AND a.attnum = u.num
             ORDER BY u.ord),
       k.confdeltype::text, k.confupdtype::text, n.nspname::text, c.relname::text, ",
    key_join!(),
    ", ",
    referenced_periods!(),
    "
FROM pg_catalog.pg_constraint k
JOIN pg_catalog.pg_class c ON c.oid = k.conrelid
JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
WHERE k.contype = 'f' AND k.confrelid = $1::int8::oid
  -- Only the dependencies have an index for the referenced table.
  AND k.oid = ANY (ARRAY(SELECT d.objid FROM pg_catalog.pg_depend d
                         WHERE d.refclassid = 'pg_catalog.pg_class'::regclass AND d.refobjid = $1::int8::oid))
  -- The partitions of a referencing table have copies of its key.
  AND k.conparentid = 0
  -- Since PostgreSQL 18 there are keys that nobody enforces: they change no rows.
  AND coalesce((to_jsonb(k) ->> 'conenforced')::boolean, true)
ORDER BY k.conname"
);

/// Returns one row for each column of each foreign key, ordered by the referenced column's name.
const OUTGOING_SQL: &str = concat!(
    "
SELECT k.conname::text, n.nspname::text, c.relname::text, own.attname::text, a.attname::text,
       format_type(a.atttypid, a.atttypmod), k.confrelid::int8,
       -- Both sides compare in the same way.
       a.atttypid = own.atttypid AND a.atttypmod = own.atttypmod
         AND a.attcollation = own.attcollation,
       a.attname::text = ANY (",
    referenced_periods!(),
    ")
FROM pg_catalog.pg_constraint k
JOIN pg_catalog.pg_class c ON c.oid = k.confrelid
JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
CROSS JOIN LATERAL unnest(k.conkey, k.confkey) u(num, referenced)
JOIN pg_catalog.pg_attribute own ON own.attrelid = k.conrelid AND own.attnum = u.num
JOIN pg_catalog.pg_attribute a ON a.attrelid = k.confrelid AND a.attnum = u.referenced
WHERE k.contype = 'f' AND k.conrelid = $1::int8::oid AND k.conparentid = 0
  AND coalesce((to_jsonb(k) ->> 'conenforced')::boolean, true)
ORDER BY k.conname, a.attname COLLATE \"C\""
);
