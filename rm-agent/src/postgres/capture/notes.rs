//! Turns the captured images into a branch's changes.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use bytes::{BufMut as _, Bytes};
use sqlx::{AssertSqlSafe, PgConnection, postgres::PgRow};

use super::report::{Report, unknown_format};
use crate::{
    at::{
        image::{RowImage, is_left_out, join_record},
        lock_key::LockKeys,
        postgres::rewrite::image_of,
        table::Table,
        undo::{Changes, RowChange, identity},
    },
    engine::{planning::trigger_events, transaction::cascade::is_cascaded},
    error::Error,
    limits,
    postgres::{
        Branch,
        catalog::TableInfo,
        images::{decode, image},
        plan::{Planner, rejected},
        values::{RawValue, for_table, is_rejected_value, persists},
    },
};

/// One change of one row, as `accede_capture.record` wrote it.
struct Note {
    table: u32,
    /// The row before and after, as binary records.
    rows: [Option<Vec<u8>>; 2],
}

impl Note {
    /// Parses a captured change from `oid,hex,hex`: the table, the row before and the row after.
    fn read(text: &str) -> Option<Self> {
        let mut fields = text.split(',');
        let table = fields.next()?.parse().ok()?;
        let mut row = || match fields.next()? {
            "" => Some(None),
            digits => hex::decode(digits).ok().map(Some),
        };
        let rows = [row()?, row()?];
        Some(Self { table, rows })
    }

    /// A captured change with neither a before nor an after row represents a message in the outbox.
    fn is_message(&self) -> bool {
        self.rows == [None, None]
    }

    fn read_all(chunks: &[&str]) -> Result<Vec<Self>, Error> {
        let notes = chunks.iter().flat_map(|chunk| chunk.split_terminator(';'));
        let notes: Option<Vec<Self>> = notes.map(Self::read).collect();
        notes.ok_or_else(unknown_format)
    }
}

fn by_table(notes: &[Note]) -> BTreeMap<u32, Vec<&Note>> {
    let mut by_table: BTreeMap<u32, Vec<&Note>> = BTreeMap::new();
    for note in notes {
        by_table.entry(note.table).or_default().push(note);
    }
    by_table
}

/// The lock keys of the rows that `INSERT … ON CONFLICT` has skipped, in the tables that a branch
/// can write.
pub(in crate::postgres) async fn skipped_keys(
    planner: &Planner,
    connection: &mut PgConnection,
    report: &Report<'_>,
) -> Result<BTreeSet<Vec<u8>>, Error> {
    let (notes, mut keys) = (Note::read_all(&report.skipped)?, BTreeSet::new());
    for (oid, notes) in by_table(&notes) {
        let info = match planner.captured_table(report.table(oid), connection).await {
            Err(Error::Table { .. }) => continue,
            info => info?,
        };
        for image in read_images(connection, &info, &notes).await? {
            keys.extend(LockKeys::of_row(&info.table, &image));
        }
    }
    Ok(keys)
}

/// Computes the lock keys of the rows that the capture has reported. Ignores tables that no branch
/// can write, unless they take part in a foreign key.
pub(in crate::postgres) async fn touched(
    planner: &Planner,
    connection: &mut PgConnection,
    report: &Report<'_>,
) -> Result<Changes, Error> {
    let (notes, mut touched) = (Note::read_all(&report.images)?, Changes::lenient());
    touched.add_locks(LockKeys {
        shared: skipped_keys(planner, connection, report).await?,
        ..LockKeys::default()
    });
    for (oid, notes) in by_table(&notes) {
        let id = report.table(oid);
        let info = planner.written_table(id, connection).await?;
        if info.table.incoming.is_empty() && info.table.outgoing.is_empty() {
            match planner.captured_table(id, connection).await {
                Err(Error::Table { .. }) => continue,
                checked => checked?,
            };
        }
        let mut images = read_images(connection, &info, &notes).await?.into_iter();
        for note in notes {
            let [before, after] = note
                .rows
                .each_ref()
                .map(|row| row.as_ref().and_then(|_| images.next()));
            touched.add_keys(&info.table, before.as_ref(), after.as_ref());
        }
    }
    Ok(touched)
}

/// Adds the row changes that the capture has reported to the branch, in their original order.
pub(in crate::postgres) async fn record(
    planner: &Planner,
    connection: &mut PgConnection,
    report: &Report<'_>,
    branch: &mut Branch,
) -> Result<(), Error> {
    let recorded = record_as_planned(planner, connection, report, branch).await;
    if matches!(recorded, Err(Error::TableChanged { .. })) {
        planner.forget();
    }
    recorded
}

async fn record_as_planned(
    planner: &Planner,
    connection: &mut PgConnection,
    report: &Report<'_>,
    branch: &mut Branch,
) -> Result<(), Error> {
    let mut notes = Note::read_all(&report.images)?;
    let messages = notes.extract_if(.., |note| note.is_message());
    branch.publishes |= messages.count() > 0;
    if notes.len() > 2 * limits::MAX_ROWS_PER_BRANCH {
        return Err(Error::TooLarge {
            what: format!("the branch's number of changed rows ({})", notes.len()),
            limit: limits::MAX_ROWS_PER_BRANCH,
        });
    }
    let mut tables = HashMap::new();
    for (oid, notes) in by_table(&notes) {
        let info = planner
            .captured_table(report.table(oid), connection)
            .await?;
        if branch.xid.is_some() {
            check_undoer(planner, &info.table, &notes).await?;
        }
        let images = read_images(connection, &info, &notes).await?;
        tables.insert(oid, (Arc::clone(&info.table), images.into_iter()));
    }
    let mut rows = Rows::default();
    for Note {
        table,
        rows: [before, after],
    } in &notes
    {
        let (table, images) = tables.get_mut(table).expect("every note's table was read");
        let mut next = |row: &Option<Vec<u8>>| row.as_ref().and_then(|_| images.next());
        let change = (next(before), next(after));
        if rows.follow(table, &change)? {
            branch.changed_referenced |= change.1.is_some() && is_cascaded(table, &change);
            branch.changes.record_observed(table, change.0, change.1)?;
            branch.changes.end_statement()?;
        }
    }
    Ok(())
}

/// Adds images to `changes` without a query or a check. `table_of` must return no table with computed
/// values.
pub(in crate::postgres) fn record_known(
    images: &str,
    changes: &mut Changes,
    mut table_of: impl FnMut(u32) -> Option<Arc<Table>>,
) -> Option<()> {
    let notes = Note::read_all(&[images]).ok()?;
    for note in notes.into_iter().filter(|note| !note.is_message()) {
        let table = table_of(note.table)?;
        let image = |row: Vec<u8>| decode(&with_oid(&row, table.oid), &table);
        let [before, after] = note.rows.map(|row| row.map(image).transpose().ok());
        changes.record_observed(&table, before?, after?).ok()?;
        changes.end_statement().ok()?;
    }
    Some(())
}

/// Checks that the database role that runs undos can reverse these changes. A SECURITY DEFINER
/// trigger may write tables that the pool's role cannot.
async fn check_undoer(planner: &Planner, table: &Table, notes: &[&Note]) -> Result<(), Error> {
    let events = notes
        .iter()
        .map(|note| trigger_events::undoing(note.rows[0].is_some(), note.rows[1].is_some()));
    let undo = events.fold(0, |all, events| all | events);
    planner.check_undoer(table, undo).await
}

/// Decodes captured changes into the images that a rewritten statement would return, so that the
/// capture and the parser produce the same lock keys.
async fn read_images(
    connection: &mut PgConnection,
    info: &TableInfo,
    notes: &[&Note],
) -> Result<Vec<RowImage>, Error> {
    let records: Vec<&Vec<u8>> = notes.iter().flat_map(|note| &note.rows).flatten().collect();
    let images = decode_all(connection, info, &records).await;
    images.map_err(Error::own_or_database("reading the captured rows"))
}

async fn decode_all(
    connection: &mut PgConnection,
    info: &TableInfo,
    records: &[&Vec<u8>],
) -> Result<Vec<RowImage>, sqlx::Error> {
    let table = &*info.table;
    // Decoding also checks that the captured rows have the columns that `table` describes.
    let plain = Table {
        computed: Vec::new(),
        ..table.clone()
    };
    let images = records
        .iter()
        .map(|record| decode(&with_oid(record, table.oid), &plain));
    let images: Vec<RowImage> = images.collect::<Result<_, _>>()?;
    if table.computed.is_empty() {
        return Ok(images);
    }
    let (row_type, array_type) = info.row_type;
    let sql = format!(
        "SELECT {} FROM pg_catalog.unnest($1) AS accede_noted",
        image_of(table, "accede_noted", &format!("{}::oid", table.oid))
    );
    // The capture leaves out no value from which one is computed.
    let record = |image: &RowImage| {
        let types = table.columns.iter().map(|column| column.type_oid);
        let values = image.values.iter();
        join_record(types.zip(values.map(|value| if is_left_out(value) { &None } else { value })))
    };
    let records = Vec::from_iter(images.iter().map(record));
    let records = RawValue::new(array_type, &Some(array(row_type, &records)));
    let rows = sqlx::query(AssertSqlSafe(for_table(sql, table, array_type))).bind(records);
    let rows = rows
        .persistent(persists(connection))
        .fetch_all(connection)
        .await;
    let rows = rows.map_err(|error| {
        if is_rejected_value(&error) {
            rejected(table, "one of its values", &error).into()
        } else {
            error
        }
    })?;
    let with_computed = |(row, mut plain): (&PgRow, RowImage)| {
        let mut whole = image(row, &mut 1, table)?.values;
        plain
            .values
            .append(&mut whole.split_off(table.columns.len()));
        Ok(plain)
    };
    rows.iter().zip(images).map(with_computed).collect()
}

/// Returns `record`, a row in PostgreSQL's binary format, with the table's oid as an additional
/// first field.
fn with_oid(record: &[u8], table: u32) -> Vec<u8> {
    const OID_TYPE: u32 = 26;
    let Some((count, fields)) = record.split_first_chunk() else {
        return Vec::new();
    };
    let head = [
        u32::from_be_bytes(*count).wrapping_add(1),
        OID_TYPE,
        4,
        table,
    ];
    [head.map(u32::to_be_bytes).as_flattened(), fields].concat()
}

/// PostgreSQL's binary form of a one-dimensional array without NULLs.
fn array(element_type: u32, elements: &[Vec<u8>]) -> Bytes {
    let length = |length: usize| u32::try_from(length).unwrap_or(u32::MAX);
    let mut array = Vec::new();
    for number in [1, 0, element_type, length(elements.len()), 1] {
        array.put_u32(number);
    }
    for element in elements {
        array.put_u32(length(element.len()));
        array.put_slice(element);
    }
    array.into()
}

/// The latest image of each captured row, by its table and key; `None` if the row was deleted.
#[derive(Default)]
struct Rows(HashMap<(u32, Vec<u8>), Option<RowImage>>);

impl Rows {
    /// Checks that a captured change starts from the row's latest known image. Returns false if the
    /// change only repeats earlier ones.
    fn follow(&mut self, table: &Table, (before, after): &RowChange) -> Result<bool, Error> {
        let key = |row: &RowImage| (table.oid, identity(table, row));
        let [old, new] = [before, after].map(|row| row.as_ref().map(key));
        let state = |key: &Option<_>| self.0.get(key.as_ref()?);
        // A move between partitions can be captured as a delete, an insert, and again as an update.
        if state(&old) == Some(&None) && state(&new).is_some_and(|state| is_same(state, after)) {
            return Ok(false);
        }
        let is_taken = old != new && state(&new).is_some_and(Option::is_some);
        if is_taken || state(&old).is_some_and(|state| !is_same(state, before)) {
            return Err(Error::Row {
                table: table.display_name(),
                reason: "two rows had the same primary key for a moment; make the key NOT \
                         DEFERRABLE, or use XA mode"
                    .to_owned(),
            });
        }
        self.0.extend(old.map(|old| (old, None)));
        self.0.extend(new.map(|new| (new, after.clone())));
        Ok(true)
    }
}

/// Whether two images agree in all the values that both have.
fn is_same(one: &Option<RowImage>, other: &Option<RowImage>) -> bool {
    let (Some(one), Some(other)) = (one, other) else {
        return one == other;
    };
    let mut pairs = one.values.iter().zip(&other.values);
    pairs.all(|(one, other)| one == other || is_left_out(one) || is_left_out(other))
}
