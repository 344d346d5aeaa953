//! The current definition of a table in an undo record.

use sqlx::{PgConnection, Row as _, postgres::PgRow};

use super::{
    super::{
        catalog::{Described, DescribedColumn},
        values::Bound,
    },
    PhaseTwoError,
    apply::Failure,
    migration::{self, Migrated, UndoContext},
    rows::Step,
};
use crate::at::{
    codec::{UndoColumn, UndoTable},
    image::{RowImage, split_record},
    table::{quote, quote_qualified, text_form},
};

/// A table of the undo record, as it is now.
#[derive(Clone)]
pub(super) struct CurrentTable {
    pub(super) undo: UndoTable,
    /// The table's qualified and quoted name.
    pub(super) name: String,
    /// Each image column's type with its modifier, as a cast may name it.
    pub(super) type_names: Vec<String>,
    /// Columns that the images do not contain, because they were added later or the branch did not
    /// change them.
    added: Vec<String>,
    /// A hash of each of them, if the table has a trigger that could change them during the undo.
    watched: Vec<String>,
    pub(super) migrated: Migrated,
    /// The positions of the [columns that a foreign key could reference](Described::key_columns).
    pub(super) key_columns: Vec<usize>,
    /// The foreign keys with an ON DELETE action, once they have been read.
    cascades: Option<Vec<Cascade>>,
    /// The columns that may be subject to a unique constraint, once they have been read.
    unique: Vec<usize>,
}

/// A foreign key that would change other rows when a row of this table is deleted.
#[derive(Clone)]
pub(super) struct Cascade {
    pub(super) constraint: String,
    pub(super) child: String,
    /// The child table's name, in the format of [`CurrentTable::name`].
    pub(super) child_name: String,
    pub(super) child_columns: Vec<String>,
    pub(super) columns: Vec<usize>,
}

fn column_output(column: &UndoColumn) -> String {
    let name = quote(&column.name);
    if column.text_type.is_some() {
        text_form(&name, column.type_oid)
    } else {
        name
    }
}

/// Each value is hashed by itself, because the text of a whole row may exceed PostgreSQL's limit.
fn hash_output(column: &DescribedColumn) -> String {
    const BYTEA: u32 = 17;
    let name = quote(&column.name);
    if column.type_oid == BYTEA {
        format!("pg_catalog.sha256({name})")
    } else {
        format!("pg_catalog.hashtextextended(ROW({name})::text, 0)")
    }
}

impl CurrentTable {
    /// Compares the record with the table as it is `now`, and drops columns that the undo does not
    /// need.
    pub(super) fn new(
        mut undo: UndoTable,
        now: Option<&Described>,
        undoing: UndoContext,
    ) -> Result<Self, PhaseTwoError> {
        let name = quote_qualified(&undo.schema, &undo.name);
        let now = now.ok_or_else(|| changed(&name, "the table no longer exists"))?;
        let migrated = migration::adapt(&mut undo, now, undoing)?;
        let mut type_names = vec![String::new(); undo.columns.len()];
        let (mut added, mut watched, mut key_columns) = (Vec::new(), Vec::new(), Vec::new());
        for column in &now.columns {
            let mut known = undo.columns.iter();
            match known.position(|known| *known.name == column.name) {
                Some(position) => {
                    type_names[position].clone_from(&column.type_name);
                    key_columns.extend(now.key_columns.contains(&column.name).then_some(position));
                }
                None if column.generated => {}
                None => {
                    added.push(column.name.clone());
                    watched.extend((!now.triggers.is_empty()).then(|| hash_output(column)));
                }
            }
        }
        Ok(Self {
            undo,
            name,
            type_names,
            added,
            watched,
            migrated,
            key_columns,
            cascades: None,
            unique: Vec::new(),
        })
    }

    /// Reads the foreign keys with an ON DELETE action, unless they are already known.
    pub(super) async fn read_cascades(
        &mut self,
        connection: &mut PgConnection,
    ) -> Result<(), PhaseTwoError> {
        if self.cascades.is_none() {
            self.cascades = Some(read_cascades(connection, &self.name, &self.undo).await?);
        }
        Ok(())
    }

    /// Treats the table as having no ON DELETE actions, because they do not run while triggers are
    /// disabled.
    pub(super) fn ignore_cascades(&mut self) {
        self.cascades = Some(Vec::new());
    }

    /// Reads which columns are used by unique indexes and exclusion constraints.
    pub(super) async fn read_unique(
        &mut self,
        connection: &mut PgConnection,
    ) -> Result<(), PhaseTwoError> {
        let names: Vec<String> = sqlx::query_scalar(
            "SELECT a.attname::text FROM pg_catalog.pg_attribute a
             WHERE a.attrelid = to_regclass($1) AND a.attnum > 0 AND EXISTS (
               SELECT FROM pg_catalog.pg_index i
               WHERE i.indrelid = a.attrelid AND (i.indisunique OR i.indisexclusion)
                 AND (a.attnum = ANY (i.indkey::int2[])
                      OR i.indexprs IS NOT NULL OR i.indpred IS NOT NULL))",
        )
        .bind(&self.name)
        .fetch_all(connection)
        .await?;
        let columns = self.undo.columns.iter().enumerate();
        let unique = columns.filter(|(_, column)| names.iter().any(|name| **name == *column.name));
        self.unique = unique.map(|(position, _)| position).collect();
        Ok(())
    }

    /// Whether the images differ in a column found by [`read_unique`](Self::read_unique).
    pub(super) fn changes_unique(&self, now: &RowImage, wanted: &RowImage) -> bool {
        let mut unique = self.unique.iter();
        unique.any(|&position| now.values[position] != wanted.values[position])
    }

    /// The foreign keys with an ON DELETE action; empty until they have been read.
    pub(super) fn cascades(&self) -> &[Cascade] {
        self.cascades.as_deref().unwrap_or_default()
    }

    pub(super) fn image_output(&self) -> String {
        let columns: Vec<String> = self.undo.columns.iter().map(column_output).collect();
        format!("ROW({})", columns.join(", "))
    }

    /// An SQL row of the key's values, in the format of images.
    pub(super) fn key_output(&self) -> String {
        let key = self.undo.key.iter();
        let key: Vec<String> = key
            .map(|&position| column_output(&self.undo.columns[position]))
            .collect();
        format!("ROW({})", key.join(", "))
    }

    /// A hash of the columns that the images do not have, without computed ones. It is NULL if no trigger
    /// could change one, because their values may be large.
    pub(super) fn rest_output(&self) -> String {
        if self.watched.is_empty() {
            return "NULL::text".to_owned();
        }
        let row = format!("ROW({})::text", self.watched.join(", "));
        format!("pg_catalog.hashtextextended({row}, 0)::text")
    }

    /// Whether a row that the branch updated has been deleted and cannot be recreated, because its
    /// record holds only some of its columns.
    pub(super) fn is_lost(&self, step: &Step) -> bool {
        let changed = step.row.before.is_some() && step.row.after.is_some();
        changed && step.current.is_none() && step.saved_row.is_none() && !self.added.is_empty()
    }

    /// The names of the columns that the images do not contain.
    pub(super) fn unrecorded(&self) -> impl Iterator<Item = &str> {
        self.added.iter().map(String::as_str)
    }

    /// The columns of the key, quoted.
    pub(super) fn key_names(&self) -> Vec<String> {
        let key = self.undo.key.iter();
        key.map(|&position| quote(&self.undo.columns[position].name))
            .collect()
    }

    /// Binds the key values of an image, and returns their placeholders.
    pub(super) fn key_values(&self, bound: &mut Bound, image: &RowImage) -> Vec<String> {
        let key = self.undo.key.iter();
        key.map(|&position| bound.add(&self.undo.columns[position], &image.values[position]))
            .collect()
    }

    pub(super) fn image(&self, row: &PgRow) -> Result<RowImage, PhaseTwoError> {
        let value = row.try_get_raw(0)?;
        let record = value.as_bytes().map_err(sqlx::Error::Decode)?;
        let fields = split_record(record)
            .map_err(|_| PhaseTwoError::stuck("the database sent a row in an unknown format"))?;
        Ok(RowImage {
            values: fields.into_iter().map(|(_, value)| value).collect(),
        })
    }
}

impl Cascade {
    /// The error for a row of `table` that cannot be deleted because this foreign key references
    /// it.
    pub(super) fn obstructed_error(&self, table: &str) -> Failure {
        Failure::Obstructed(PhaseTwoError::stuck(format!(
            "rows of {} reference a row of {table} that the branch inserted, and the foreign key {} \
             would change them when it is deleted; remove them and repair with retry, or accept the \
             rows",
            self.child, self.constraint
        )))
    }
}

async fn read_cascades(
    connection: &mut PgConnection,
    name: &str,
    undo: &UndoTable,
) -> Result<Vec<Cascade>, PhaseTwoError> {
    let rows = sqlx::query(
        "SELECT k.conname::text, quote_ident(n.nspname) || '.' || quote_ident(c.relname),
                ARRAY(SELECT a.attname::text FROM unnest(k.conkey) WITH ORDINALITY u(num, ord)
                      JOIN pg_catalog.pg_attribute a
                        ON a.attrelid = k.conrelid AND a.attnum = u.num ORDER BY u.ord),
                ARRAY(SELECT a.attname::text FROM unnest(k.confkey) WITH ORDINALITY u(num, ord)
                      JOIN pg_catalog.pg_attribute a
                        ON a.attrelid = k.confrelid AND a.attnum = u.num ORDER BY u.ord),
                n.nspname::text, c.relname::text
         FROM pg_catalog.pg_constraint k
         JOIN pg_catalog.pg_class c ON c.oid = k.conrelid
         JOIN pg_catalog.pg_namespace n ON n.oid = c.relnamespace
         WHERE k.contype = 'f' AND k.confrelid = to_regclass($1)
           AND k.confdeltype IN ('c', 'n', 'd')
           AND coalesce((to_jsonb(k) ->> 'conenforced')::boolean, true)",
    )
    .bind(name)
    .fetch_all(connection)
    .await?;
    let mut cascades = Vec::with_capacity(rows.len());
    for row in &rows {
        let referenced: Vec<String> = row.try_get(3)?;
        let columns: Option<Vec<usize>> = referenced
            .iter()
            .map(|name| {
                undo.columns
                    .iter()
                    .position(|column| *column.name == **name)
            })
            .collect();
        cascades.push(Cascade {
            constraint: row.try_get(0)?,
            child: row.try_get(1)?,
            child_name: quote_qualified(row.try_get(4)?, row.try_get(5)?),
            child_columns: row.try_get(2)?,
            // The image cannot be used to check a foreign key on a column that was added later.
            columns: columns
                .ok_or_else(|| changed(name, "a foreign key references a new column"))?,
        });
    }
    Ok(cascades)
}

pub(super) fn changed(table: &str, what: &str) -> PhaseTwoError {
    PhaseTwoError::stuck(format!(
        "{table} changed since the branch ran ({what}), so its rows cannot be undone \
         automatically; revert that change and repair with retry, or restore them manually and \
         repair with accept"
    ))
}
