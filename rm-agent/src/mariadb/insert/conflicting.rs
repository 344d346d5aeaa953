//! Runs INSERT IGNORE and ON DUPLICATE KEY UPDATE on servers without RETURNING.
//!
//! The statement itself runs, so the user gets its real result. The first assignment of ON
//! DUPLICATE KEY UPDATE saves the images of the conflicting rows. All other rows are new and are
//! found by key: generated keys are consecutive, whatever other sessions do, and the rest are in
//! the statement text.
//!
//! A key in the text does not tell whether its row existed before: IGNORE may have skipped it, or a
//! later row of the statement may have conflicted with an earlier one. The row counts then
//! disagree, so the agent rolls the statement back, reads those rows and runs it again. Always
//! reading them first would take gap locks, and two upserts of new keys would deadlock.

use std::{collections::BTreeMap, sync::Arc};

use sqlx::{MySqlConnection, Row as _};

use super::{
    Branch,
    by_key::{NamedRows, result},
    max_rows_per_statement,
    returned::{assigns_key, image_text, read_image},
};
use crate::{
    at::{
        image::{RowImage, Value, complete_pair},
        mysql::{
            insert::{InsertParts, OnConflict, OwnValue},
            quote,
            statement::Write,
            types::is_timestamp,
        },
        table::Table,
    },
    error::Error,
    limits,
    mariadb::{
        Statement, Step,
        catalog::TableInfo,
        plan::refuse,
        run::{Progress, key, read_by_key},
        session::{self, EMPTY_CAPTURE},
    },
};

/// The variables that collect before images, each with the size at which its content moves to the
/// next. Appending to a string copies it, so a single variable would be a hundred times slower for
/// 10,000 large rows.
const CAPTURE_VARIABLES: [(&str, usize); 3] = [
    ("@accede_met", 16 * 1024),
    ("@accede_met_more", 1024 * 1024),
    ("@accede_met_most", usize::MAX),
];

/// A marker that follows the saved image of a conflicting row whose primary key differs from that
/// of the new row.
const OTHER_KEY_MARKER: &str = "*";

/// The savepoint that is set before a statement that may have to run again.
const RETRY_SAVEPOINT: &str = "accede_tried";

/// The plan for an INSERT that updates conflicting rows or skips their new values.
#[derive(Debug)]
pub(super) struct ConflictingInsert {
    sql: String,
    table: Arc<Table>,
    /// The table as the images of conflicting rows show it.
    lean: Arc<Table>,
    rows: NamedRows,
    /// The statement updates conflicting rows, and saves their before images.
    updates: bool,
    /// The statement may assign the new row's key to a conflicting row.
    moves: bool,
}

type Rows = BTreeMap<Vec<Value>, RowImage>;

/// The outcome of running the statement once.
struct Run {
    steps: Vec<Step>,
    /// The first `AUTO_INCREMENT` key that the database generated for the statement.
    first: u64,
    /// How many rows are new.
    inserted: usize,
    /// The before images of the conflicting rows.
    conflicting: Vec<RowImage>,
    /// A conflicting row had a different primary key than the new row.
    has_other_key: bool,
}

/// Row images from before and after the statement: of all rows that it inserted or changed, and
/// possibly of other rows.
struct RowStates {
    before: Rows,
    after: Rows,
}

impl ConflictingInsert {
    pub(super) fn new(
        sql: &str,
        write: &Write,
        parts: &InsertParts,
        info: &TableInfo,
        lean: &Arc<Table>,
    ) -> Result<Self, Error> {
        let table = Arc::clone(&info.table);
        let is_key = |name: &String| {
            let mut key = table.key.iter().map(|&position| &table.columns[position]);
            key.any(|column| column.name.eq_ignore_ascii_case(name))
        };
        let mut own = parts.own.iter();
        let moves = own.any(|own| matches!(own, OwnValue::OfNewRow(name) if is_key(name)));
        let rows = NamedRows::new(sql, write, parts, info, moves)?;
        if assigns_key(write, parts, &table) || moves && rows.generated.is_some() {
            return Err(refuse(
                "ON DUPLICATE KEY UPDATE assigns the primary key",
                "use UPDATE and INSERT",
            ));
        }
        let mut text = sql[..write.head.span.end].to_owned();
        let updates = if let OnConflict::Update(place) = parts.conflict {
            text.insert_str(place, &capture_assignment(write, parts, info, lean));
            true
        } else {
            false
        };
        Ok(Self {
            sql: rows.keep(&text),
            table,
            lean: Arc::clone(lean),
            rows,
            updates,
            moves,
        })
    }

    pub(super) async fn run(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        branch: &mut Branch,
        progress: &mut Progress,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let increment = branch.session().increment;
        let may_retry = self.rows.generated.is_none() && self.rows.rows > 1;
        if self.updates {
            session::empty_capture(connection, branch).await?;
            if let Some(notes) = &statement.notes {
                // `capture_assignment` uses `VALUES()` once for each column of the key.
                notes.set_added_values(self.table.key.len());
            }
        }
        if may_retry {
            session::send(connection, format!("SAVEPOINT {RETRY_SAVEPOINT}")).await?;
        }
        let mut run = self.insert(connection, statement, progress).await?;
        let all_or_none = run.inserted == 0 || run.inserted == self.rows.rows;
        let mut states = None;
        // In two cases the first run does not show which rows are new. IGNORE may have skipped any
        // of the rows in the VALUES list. And if a row conflicted on another unique value, another
        // session may since have inserted a row with the primary key that the list gives.
        if !may_retry || all_or_none || self.updates && !run.has_other_key {
            states = self
                .read_states(connection, statement, &run, increment, None)
                .await?;
        }
        if states.is_none() && may_retry {
            session::send(
                connection,
                format!("ROLLBACK TO SAVEPOINT {RETRY_SAVEPOINT}"),
            )
            .await?;
            let none = (0, 0, increment);
            let existing = self.rows.read(connection, statement, none).await?;
            let existing = self.by_key(existing);
            run = self.insert(connection, statement, progress).await?;
            states = self
                .read_states(connection, statement, &run, increment, Some(existing))
                .await?;
        }
        if self.updates {
            branch.own.captures = false;
        }
        let states = states.ok_or_else(|| self.rows.not_found())?;
        self.record(states, &run.conflicting, branch, progress)?;
        Ok(run.steps)
    }

    async fn insert(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        progress: &mut Progress,
    ) -> Result<Run, sqlx::Error> {
        let inserting = statement.with_text(self.sql.clone(), statement.arguments());
        let steps = inserting.run(connection, true, |_| Ok(())).await?;
        progress.wrote = true;
        let done = result(&self.table, &steps)?;
        let (first, count) = (done.last_insert_id(), done.rows_affected());
        let (mut conflicting, mut has_other_key) = (Vec::new(), false);
        let mut inserted = usize::try_from(count).unwrap_or(usize::MAX);
        if self.updates {
            (conflicting, has_other_key) = self.take_captured(connection).await?;
            inserted = self.rows.rows.saturating_sub(conflicting.len());
        }
        Ok(Run {
            steps,
            first,
            inserted,
            conflicting,
            has_other_key,
        })
    }

    /// Returns the saved before images in order, and whether any has a different key than its new
    /// row.
    async fn take_captured(
        &self,
        connection: &mut MySqlConnection,
    ) -> Result<(Vec<RowImage>, bool), sqlx::Error> {
        let names = CAPTURE_VARIABLES.map(|(name, _)| name);
        let message = format!("SELECT {} LIMIT 1; SET {EMPTY_CAPTURE}", names.join(", "));
        let row = session::send(connection, message).await?;
        let row = row.ok_or(sqlx::Error::RowNotFound)?;
        let (mut conflicting, mut has_other_key) = (Vec::new(), false);
        for index in (0..names.len()).rev() {
            let text: Option<Vec<u8>> = row.try_get_unchecked(index)?;
            let text = text.ok_or_else(|| Error::TooLarge {
                what: format!(
                    "the size of the conflicting rows in {} (also limited by max_allowed_packet)",
                    self.table.display_name()
                ),
                limit: limits::MAX_UNDO_BYTES,
            })?;
            let images = text.split(|&byte| byte == b';');
            for image in images.filter(|image| !image.is_empty()) {
                let own = image.strip_suffix(OTHER_KEY_MARKER.as_bytes());
                has_other_key |= own.is_some();
                conflicting.push(read_image(own.unwrap_or(image), &self.lean)?);
            }
        }
        Ok((conflicting, has_other_key))
    }

    fn by_key(&self, rows: Vec<RowImage>) -> Rows {
        let rows = rows.into_iter();
        rows.map(|row| (key(&self.table, &row), row)).collect()
    }

    /// Reads the rows before and after the statement. `existing` holds the rows that had the keys
    /// in the VALUES list beforehand, if known. Returns `None` if the row counts do not add up.
    async fn read_states(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        run: &Run,
        increment: u64,
        existing: Option<Rows>,
    ) -> Result<Option<RowStates>, sqlx::Error> {
        let knows = self.rows.generated.is_some() || existing.is_some();
        let mut after = Rows::new();
        if run.inserted > 0 || self.moves {
            let mut generated = self
                .rows
                .mixed
                .map_or(run.inserted, |mixed| mixed.generated);
            if let (Some(_), Some(existing)) = (self.rows.mixed, &existing) {
                let given = self.rows.read(connection, statement, (0, 0, increment));
                if !self.generated_any(run, &self.by_key(given.await?), existing) {
                    generated = 0;
                }
            }
            let inserted = (run.first, generated, increment);
            after = self.by_key(self.rows.read(connection, statement, inserted).await?);
        }
        let mut before = existing.unwrap_or_default();
        for row in &run.conflicting {
            let key = key(&self.table, row);
            // The conflicting row may have been inserted by this same statement.
            if !(knows && after.contains_key(&key)) {
                before.entry(key).or_insert_with(|| row.clone());
            }
        }
        let others = before.iter().filter(|(key, _)| !after.contains_key(*key));
        let others: Vec<RowImage> = others.map(|(_, row)| row.clone()).collect();
        for rows in others.chunks(max_rows_per_statement(&self.table)) {
            after.extend(read_by_key(connection, &self.lean, rows).await?);
        }
        let adds_up = after.len() == before.len() + run.inserted;
        Ok(adds_up.then_some(RowStates { before, after }))
    }

    /// Whether a statement with given and generated keys inserted a row with a generated key. If not,
    /// `run.first` is the key of its last row, and the keys after it belong to other rows. `given` and
    /// `existing` are the rows with the given keys, after and before the statement.
    fn generated_any(&self, run: &Run, given: &Rows, existing: &Rows) -> bool {
        let new = given.keys().filter(|key| !existing.contains_key(*key));
        // At READ COMMITTED, another session may have inserted one of the rows that look new.
        let mut known = given.values().chain(&run.conflicting);
        run.inserted > new.count()
            || run.first != 0 && !known.any(|row| self.rows.has_serial(row, run.first))
    }

    fn record(
        &self,
        RowStates { before, mut after }: RowStates,
        conflicting: &[RowImage],
        branch: &mut Branch,
        progress: &mut Progress,
    ) -> Result<(), sqlx::Error> {
        let table = &self.table;
        let mut changes: Vec<(Option<RowImage>, Option<RowImage>)> = Vec::new();
        for (key, row) in before {
            let now = after.remove(&key);
            changes.push((Some(row), now));
        }
        // An undo runs in reverse order, and must delete new rows before it restores the values of
        // updated rows.
        changes.sort_by_key(|(_, now)| now.is_some());
        changes.extend(after.into_values().map(|row| (None, Some(row))));
        let mut times: BTreeMap<Vec<Value>, usize> = BTreeMap::new();
        for row in conflicting {
            *times.entry(key(table, row)).or_default() += 1;
        }
        for (mut before, mut after) in changes {
            complete_pair(&mut before, &mut after);
            let stays = before == after;
            // IGNORE left an existing row untouched.
            if stays && !self.updates {
                continue;
            }
            if let (false, Some(row)) = (stays, before.as_ref().or(after.as_ref())) {
                let again = times.get(&key(table, row)).copied().unwrap_or_default();
                progress.found.add(table, Some(row));
                progress.found.rows += again.saturating_sub(usize::from(before.is_some()));
            }
            branch
                .changes
                .record(table, before, after, false)
                .map_err(Error::from)?;
        }
        Ok(())
    }
}

/// Builds the assignment that saves a row's before image and changes nothing. It assigns a column
/// that the user also assigns, so that it does not affect which columns count as changed.
fn capture_assignment(
    write: &Write,
    parts: &InsertParts,
    info: &TableInfo,
    lean: &Table,
) -> String {
    let table = &*info.table;
    let own = parts.own.iter().map(|own| match own {
        OwnValue::OfNewRow(name) | OwnValue::LastInsertId(name) | OwnValue::Kept(name) => name,
    });
    let assigned: Vec<&String> = write.assigned.iter().chain(own).collect();
    let fit = (0..table.columns.len()).filter(|&position| {
        let name = &table.columns[position].name;
        assigned.iter().any(|n| n.eq_ignore_ascii_case(name))
    });
    // Avoid the `AUTO_INCREMENT` column: if it is assigned, the database checks whether it
    // generated that value. Avoid TIMESTAMP too, which CASE converts to local time and back.
    let position = fit.min_by_key(|&position| {
        let is_timestamp = is_timestamp(&table.columns[position].type_name);
        (is_timestamp, info.auto_increment == Some(position))
    });
    // If the statement assigns only unknown columns, use any column. The database will reject the
    // statement.
    let column = &table.columns[position.unwrap_or(table.key[0])];
    let column = format!("{}.{}", write.reference, quote(&column.name));
    let same_key = table.key.iter().map(|&position| {
        let name = quote(&table.columns[position].name);
        format!("{}.{name} <=> VALUES({name})", write.reference)
    });
    let same_key: Vec<String> = same_key.collect();
    let image = format!(
        "{}, IF({}, '', '{OTHER_KEY_MARKER}')",
        image_text(&write.reference, lean),
        same_key.join(" AND ")
    );
    let [(first, enough), more @ ..] = CAPTURE_VARIABLES;
    // CASE evaluates its conditions in order, so it can run these assignments in sequence. A
    // variable whose value grows too large stays NULL.
    let mut steps =
        format!("WHEN LENGTH({first} := CONCAT({first}, {image}, ';')) < {enough} THEN {column}");
    let mut full = first;
    for (next, enough) in more {
        steps += &format!(
            " WHEN ISNULL({next} := CONCAT({next}, {full})) THEN {column} \
             WHEN ISNULL({full} := LEFT({full}, 0)) THEN {column} \
             WHEN LENGTH({next}) < {enough} THEN {column}"
        );
        full = next;
    }
    format!(" {column} = CASE {steps} ELSE {column} END,")
}
