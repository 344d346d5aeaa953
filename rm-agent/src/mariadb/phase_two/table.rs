//! The current definition of a table in an undo record, used to read, lock and compare its rows.

use std::{collections::BTreeMap, sync::Arc};

use sqlx::{MySqlConnection, mysql::MySqlArguments};

use super::{
    super::{
        Statement,
        catalog::{columns::ColumnDescription, references::References},
        images::may_be_large,
        keys::RowKeys,
        plan::{Planner, read_by_key_sql},
        run::read_images,
    },
    PhaseTwoError, failure,
    rows::Step,
};
use crate::at::{
    codec::{UndoColumn, UndoTable},
    image::{RowImage, Value},
    mysql::{quote, quote_qualified, types::Class},
    outdated::{self, ColumnStatus},
    table::{Column, Equality, IncomingKey, Table},
};
use crate::engine::phase_two::row_waits::OnLocked;

/// How many rows one statement reads.
pub(super) const ROWS_PER_READ: usize = 256;

/// A table of the undo record, with its current definition.
pub(super) struct CurrentTable {
    pub(super) undo: UndoTable,
    /// The columns of the row images, followed by the table's [other columns](Self::rest).
    whole: Table,
    /// Like `whole`, but large columns that the row images lack are read as hashes, because they
    /// are only compared.
    table: Table,
    /// The table's name, qualified and quoted.
    pub(super) name: String,
    /// Columns of unsupported types were added after the branch ran.
    has_unknown: bool,
    /// Columns that an UPDATE sets automatically, unless it assigns them.
    set_on_update: Vec<Arc<str>>,
    /// Columns that foreign keys may reference.
    leads_index: Vec<Arc<str>>,
    /// The foreign keys that reference the table, once they have been loaded.
    incoming: Option<Vec<IncomingKey>>,
}

/// The current state of a row.
#[derive(Clone)]
pub(super) struct CurrentRow {
    pub(super) image: RowImage,
    /// The values of the columns that the images lack. The undo must not change them.
    pub(super) rest: Vec<Value>,
}

impl CurrentRow {
    pub(super) fn value(&self, position: usize) -> &Value {
        let recorded = self.image.values.len();
        match position.checked_sub(recorded) {
            None => &self.image.values[position],
            Some(position) => &self.rest[position],
        }
    }
}

fn column(undo: &UndoColumn) -> Column {
    Column {
        name: Arc::clone(&undo.name),
        type_oid: undo.type_oid,
        type_name: undo.text_type.clone().unwrap_or_default(),
        as_text: true,
        merges: undo.merges,
        generated: undo.generated,
        identity_always: false,
        escrow: None,
        equality: Equality::Bytes,
    }
}

impl CurrentTable {
    /// Compares the undo record's columns with the current ones. Outdated columns that the undo
    /// does not need are removed from the record.
    pub(super) fn new(
        mut undo: UndoTable,
        now: &[ColumnDescription],
    ) -> Result<Self, PhaseTwoError> {
        let name = quote_qualified(&undo.schema, &undo.name);
        if now.is_empty() {
            return Err(changed(&name, "the table no longer exists"));
        }
        let is_new = |described: &ColumnDescription| {
            let mut known = undo.columns.iter();
            described.generated.is_none() && known.all(|known| known.name != described.name)
        };
        let has_new = now.iter().any(is_new);
        outdated::leave_out(&mut undo, has_new, |known| {
            // A collation weight is computed from a real column, and is not in the catalog.
            if known.type_oid == Class::Weight as u32 {
                return ColumnStatus::AsBefore;
            }
            let found = now.iter().find(|described| described.name == known.name);
            match (found, found.and_then(ColumnDescription::column)) {
                (None, _) => ColumnStatus::Gone,
                (_, Some(same))
                    if same.type_oid == known.type_oid
                        && Some(&same.type_name) == known.text_type.as_ref() =>
                {
                    ColumnStatus::AsBefore
                }
                _ => ColumnStatus::OtherType,
            }
        })
        .map_err(|what| changed(&name, &what))?;
        let is_recorded = |described: &&ColumnDescription| {
            let mut columns = undo.columns.iter();
            columns.any(|column| column.name == described.name)
        };
        let rest = now
            .iter()
            .filter(|described| described.generated.is_none() && !is_recorded(described));
        let has_unknown = rest.clone().any(|described| described.column().is_none());
        let recorded = undo.columns.iter().map(column);
        // A migration may have given the table another primary key.
        let is_key = |name: &Arc<str>| undo.key.iter().any(|&p| undo.columns[p].name == *name);
        let has_primary_index = now
            .iter()
            .all(|one| one.in_primary_index == is_key(&one.name));
        let table = Table {
            schema: Arc::clone(&undo.schema),
            name: Arc::clone(&undo.name),
            columns: recorded
                .chain(rest.filter_map(ColumnDescription::column))
                .collect(),
            key: undo.key.clone(),
            has_primary_index,
            ..Table::default()
        };
        let mut hashed = table.clone();
        for column in &mut hashed.columns[undo.columns.len()..] {
            if may_be_large(column) {
                column.type_oid = Class::Weight as u32;
                column.type_name = format!("SHA2({}, 256)", quote(&column.name)).into();
            }
        }
        let names = |has: fn(&ColumnDescription) -> bool| {
            let having = now.iter().filter(|described| has(described));
            having
                .map(|described| Arc::clone(&described.name))
                .collect()
        };
        Ok(Self {
            undo,
            whole: table,
            table: hashed,
            name,
            has_unknown,
            set_on_update: names(|described| described.set_on_update),
            leads_index: names(|described| described.leads_index),
            incoming: None,
        })
    }

    /// The non-generated columns that the images lack, because they were added later or the branch
    /// did not change them.
    pub(super) fn rest(&self) -> &[Column] {
        &self.whole.columns[self.undo.columns.len()..]
    }

    /// Whether the table has columns of unsupported types, which the undo cannot read.
    pub(super) fn has_unknown(&self) -> bool {
        self.has_unknown
    }

    /// Whether the table has columns that the images lack.
    pub(super) fn has_more(&self) -> bool {
        self.has_unknown || !self.rest().is_empty()
    }

    /// Whether a row that the branch updated is gone and cannot be inserted again, because the undo
    /// record holds only some of its columns.
    pub(super) fn is_lost(&self, step: &Step) -> bool {
        let changed = step.row.before.is_some() && step.row.after.is_some();
        changed && step.current.is_none() && step.parked.is_none() && self.has_more()
    }

    /// The positions of the undo record's columns that are not generated, and so can be written.
    pub(super) fn written(&self) -> impl Iterator<Item = usize> {
        (0..self.undo.columns.len()).filter(|&position| !self.undo.columns[position].generated)
    }

    /// Columns that an UPDATE sets automatically, unless it assigns them.
    pub(super) fn set_on_update(&self) -> impl Iterator<Item = &str> {
        self.set_on_update.iter().map(|name| &**name)
    }

    /// The definition that is used to read and bind the table's row images.
    pub(super) fn table(&self) -> &Table {
        &self.table
    }

    /// Whether the two images differ in a column that a foreign key could reference.
    pub(super) fn changes_referenced(&self, now: &RowImage, target: &RowImage) -> bool {
        self.written().any(|position| {
            let name = &self.undo.columns[position].name;
            now.values[position] != target.values[position] && self.leads_index.contains(name)
        })
    }

    /// Loads the foreign keys that reference the table, unless they are already loaded.
    pub(super) async fn read_incoming(
        &mut self,
        connection: &mut MySqlConnection,
        planner: &Planner,
    ) -> Result<(), PhaseTwoError> {
        if self.incoming.is_none() {
            let found = planner.references(connection, &self.undo.schema).await;
            self.set_incoming(&*found.map_err(|error| failure(&error))?)?;
        }
        Ok(())
    }

    /// Sets the table's incoming foreign keys from those that reference its schema.
    pub(super) fn set_incoming(&mut self, references: &References) -> Result<(), PhaseTwoError> {
        let keys = references.to(&self.undo.name, &self.table.columns);
        self.incoming = Some(keys.map_err(|what| changed(&self.name, &what))?);
        Ok(())
    }

    /// The foreign keys that reference the table; empty if they have not been loaded.
    pub(super) fn incoming(&self) -> &[IncomingKey] {
        self.incoming.as_deref().unwrap_or_default()
    }

    /// Locks and reads the rows that have the keys of these images, and returns them by key.
    pub(super) async fn lock_rows(
        &self,
        connection: &mut MySqlConnection,
        rows: &[&RowImage],
        locked: OnLocked,
    ) -> Result<BTreeMap<Vec<Value>, CurrentRow>, PhaseTwoError> {
        self.read(connection, &self.table, rows, locked).await
    }

    /// Reads a row with all its values, so that it can be deleted and inserted again.
    pub(super) async fn read_whole(
        &self,
        connection: &mut MySqlConnection,
        row: &CurrentRow,
    ) -> Result<Option<CurrentRow>, PhaseTwoError> {
        let mut found = self
            .read(connection, &self.whole, &[&row.image], OnLocked::Wait)
            .await?;
        Ok(found.remove(&self.undo.key_of(&row.image)))
    }

    async fn read(
        &self,
        connection: &mut MySqlConnection,
        table: &Table,
        rows: &[&RowImage],
        locked: OnLocked,
    ) -> Result<BTreeMap<Vec<Value>, CurrentRow>, PhaseTwoError> {
        let mut found = BTreeMap::new();
        for rows in rows.chunks(ROWS_PER_READ) {
            let keys = RowKeys::of(table, rows);
            let mut arguments = MySqlArguments::default();
            keys.bind(&mut arguments).map_err(|error| failure(&error))?;
            let mut sql = read_by_key_sql(table, &keys.condition(None));
            sql.push_str(locked.sql());
            let reading = Statement::own(sql, arguments);
            let rows = read_images(connection, reading, table)
                .await
                .map_err(|error| failure(&error))?;
            let mut by_key = BTreeMap::new();
            for mut image in rows {
                let rest = image.values.split_off(self.undo.columns.len());
                let key = self.undo.key_of(&image);
                // The key's index was dropped, so a write by key would also change an unrelated
                // row.
                if by_key.insert(key, CurrentRow { image, rest }).is_some() {
                    return Err(changed(&self.name, "its key is no longer unique"));
                }
            }
            found.extend(by_key);
        }
        Ok(found)
    }
}

pub(super) fn changed(table: &str, what: &str) -> PhaseTwoError {
    PhaseTwoError::stuck(format!(
        "{table} changed since the branch ran ({what}), so its rows cannot be undone \
         automatically; restore them manually, then repair with accept"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn undo(names: &[&str]) -> UndoTable {
        let column = |name: &&str| UndoColumn {
            name: (*name).into(),
            type_oid: Class::Signed as u32,
            text_type: Some("int(11)".into()),
            generated: false,
            merges: false,
        };
        UndoTable {
            definition: None,
            schema: "s".into(),
            name: "t".into(),
            key: vec![0],
            columns: names.iter().map(column).collect(),
            rows: Vec::new(),
        }
    }

    fn table(recorded: &[&str], now: &[(&str, Option<Class>)]) -> Result<CurrentTable, String> {
        let now = now
            .iter()
            .map(|(name, class)| ColumnDescription::of(name, *class));
        let now: Vec<ColumnDescription> = now.collect();
        CurrentTable::new(undo(recorded), &now).map_err(|error| format!("{error:?}"))
    }

    #[test]
    fn columns_missing_from_undo_record_are_tracked_separately() {
        const INT: Option<Class> = Some(Class::Signed);
        let whole = table(&["id", "v"], &[("id", INT), ("v", INT)]).expect("unchanged");
        assert!(!whole.has_more() && !whole.has_unknown());
        let more = table(&["id"], &[("v", INT), ("id", INT), ("w", INT)]).expect("narrow");
        let rest: Vec<&str> = more.rest().iter().map(|column| &*column.name).collect();
        assert_eq!(rest, ["v", "w"]);
        assert!(more.has_more() && !more.has_unknown());
        // A row with a column of an unsupported type cannot be inserted again.
        let unknown = table(&["id"], &[("id", INT), ("v", None)]).expect("narrow");
        assert!(unknown.has_more() && unknown.has_unknown() && unknown.rest().is_empty());
        for (now, reason) in [
            (&[][..], "the table no longer exists"),
            (&[("v", INT)], "column id was dropped or renamed"),
            (&[("id", None)], "the type of its column id changed"),
            (
                &[("id", Some(Class::Text))],
                "the type of its column id changed",
            ),
        ] {
            let error = table(&["id"], now).err().expect("the table has changed");
            assert!(error.contains(reason), "{error}");
        }
    }
}
