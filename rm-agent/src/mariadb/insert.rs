//! Runs INSERT and REPLACE in a branch.
//!
//! With RETURNING, the images are returned along with the user's rows. A plain INSERT without it
//! runs unchanged, because only the database can report the row count and the generated key to the
//! driver; the new rows are then read by key. If they cannot be found that way, the agent adds its
//! own RETURNING and produces the result with a no-op statement. MySQL has no RETURNING, so there
//! the conflicting rows are saved as the statement runs.

mod by_key;
mod conflicting;
mod lookup;
mod replace;
mod returned;
mod serials;
mod tally;

use std::{collections::BTreeSet, sync::Arc};

use sqlx::{MySqlConnection, mysql::MySqlQueryResult};

use self::{
    by_key::ByKey, conflicting::ConflictingInsert, replace::ReplacePlan, returned::Returned,
    serials::UnclearSerials,
};
use super::{
    Branch, Statement, Step,
    catalog::TableInfo,
    codes,
    definitions::Assumed,
    error_number, images,
    keys::MAX_PARAMETERS,
    missed::Misses,
    plan::refuse,
    run::{Progress, row_error},
    server::Server,
    undone::Dependence,
    view::SimpleView,
};
use crate::{
    at::{
        cascade::Cascade,
        image::RowImage,
        lock_key::LockKeys,
        mysql::{
            insert::{Cell, CellKind, InsertParts, OnConflict, OwnValue},
            statement::Write,
        },
        table::Table,
    },
    engine::planning::allowed::Allowed,
    error::Error,
};

pub(super) const ADD_RETURNING: &str = "add RETURNING with the key columns and fetch the rows";

/// The advice in the refusal of an INSERT whose text does not reveal the new rows' keys.
/// `otherwise` is the advice for servers without RETURNING.
fn key_advice(server: Server, otherwise: &'static str) -> &'static str {
    match server {
        Server::MariaDb => ADD_RETURNING,
        Server::MySql => otherwise,
    }
}

/// How many rows one statement can name by their keys.
fn max_rows_per_statement(table: &Table) -> usize {
    (MAX_PARAMETERS / 2) / table.key.len().max(1)
}

/// The plan for an INSERT or REPLACE, including how its row images are captured.
#[derive(Debug)]
pub(crate) struct InsertPlan {
    pub(super) table: Arc<Table>,
    /// The view that the statement names, if it does not name the table.
    pub(super) view: Option<Arc<SimpleView>>,
    /// The columns that are assigned if the statement has no column list.
    pub(super) visible: Vec<String>,
    pub(super) misses: Misses,
    pub(super) dependence: Dependence,
    pub(super) assumed: Assumed,
    /// For REPLACE: deletes the conflicting rows, after which the statement runs as an INSERT.
    replace_plan: Option<ReplacePlan>,
    images: Images,
    /// The table as the images of conflicting rows show it.
    lean: Arc<Table>,
    unclear_serials: Option<Box<UnclearSerials>>,
}

#[derive(Debug)]
enum Images {
    Returned(Returned),
    ByKey(ByKey),
    ConflictingInsert(ConflictingInsert),
}

impl Images {
    fn new(
        sql: &str,
        write: &Write,
        info: &TableInfo,
        lean: &Arc<Table>,
        has_view: bool,
    ) -> Result<Self, Error> {
        let parts = write.insert.as_ref().expect("only called for an INSERT");
        match info.server {
            // RETURNING would show only the view's columns.
            _ if has_view => ByKey::new(sql, write, parts, info)?
                .for_view()
                .map(Self::ByKey),
            Server::MariaDb => Self::on_mariadb(sql, write, parts, info, lean),
            Server::MySql => Self::on_mysql(sql, write, parts, info, lean),
        }
    }

    fn on_mariadb(
        sql: &str,
        write: &Write,
        parts: &InsertParts,
        info: &TableInfo,
        lean: &Arc<Table>,
    ) -> Result<Self, Error> {
        if parts.names_new_row {
            return Err(refuse(
                "it uses a row alias",
                "write VALUES(column) in ON DUPLICATE KEY UPDATE",
            ));
        }
        let is_plain = matches!(parts.conflict, OnConflict::Fail | OnConflict::Replace(_));
        if write.returning.is_some() || !is_plain {
            return Returned::new(sql, write, parts, info, lean).map(Self::Returned);
        }
        ByKey::new(sql, write, parts, info)
            .map(Self::ByKey)
            .or_else(|why| match Returned::new(sql, write, parts, info, lean) {
                Ok(returned) => Ok(Self::Returned(returned)),
                Err(_) => Err(why),
            })
    }

    fn on_mysql(
        sql: &str,
        write: &Write,
        parts: &InsertParts,
        info: &TableInfo,
        lean: &Arc<Table>,
    ) -> Result<Self, Error> {
        match parts.conflict {
            OnConflict::Fail | OnConflict::Replace(_) => {
                ByKey::new(sql, write, parts, info).map(Self::ByKey)
            }
            OnConflict::Ignore | OnConflict::Update(_) => {
                ConflictingInsert::new(sql, write, parts, info, lean).map(Self::ConflictingInsert)
            }
        }
    }
}

/// The row locks of new rows. A deleted row that shares one of them was replaced by a new row.
type Keys = BTreeSet<Vec<u8>>;

fn add_keys(keys: &mut Keys, table: &Table, row: &RowImage) {
    let mut of_row = LockKeys::default();
    of_row.add(table, None, Some(row));
    keys.extend(of_row.exclusive);
}

impl InsertPlan {
    pub(super) fn new(
        sql: &str,
        write: &Write,
        parts: &InsertParts,
        info: &Arc<TableInfo>,
        view: Option<Arc<SimpleView>>,
        cascade: Option<Cascade>,
        allowed: &Allowed,
    ) -> Result<Self, Error> {
        let table = Arc::clone(&info.table);
        let mut sql = sql.to_owned();
        let mut replace_plan = None;
        if let OnConflict::Replace(word) = &parts.conflict {
            replace_plan = Some(ReplacePlan::new(&sql, write, parts, info, cascade)?);
            // The trailing space makes the word as long as `REPLACE`, so that the parser's offsets
            // into the SQL stay valid.
            sql.replace_range(word.clone(), "INSERT ");
        }
        let mut lean = Arc::clone(&table);
        if let OnConflict::Update(_) = parts.conflict {
            let of_new_row = parts.own.iter().filter_map(|own| match own {
                OwnValue::OfNewRow(name) => Some(name),
                OwnValue::LastInsertId(_) | OwnValue::Kept(_) => None,
            });
            let assigned = Vec::from_iter(write.assigned.iter().chain(of_new_row));
            lean = table.leaving_out(images::untouched(info, &assigned, allowed).into_iter());
        }
        let images = Images::new(&sql, write, info, &lean, view.is_some())?;
        Ok(Self {
            table,
            visible: view
                .as_ref()
                .map_or(&info.visible, |view| &view.columns)
                .clone(),
            view,
            misses: Misses::new(write.expected),
            assumed: Assumed::default(),
            dependence: Dependence::of(&sql, write),
            replace_plan,
            images,
            lean,
            unclear_serials: UnclearSerials::of(&sql, write, info).map(Box::new),
        })
    }

    pub(super) async fn run(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        branch: &mut Branch,
        progress: &mut Progress,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let Some(replace_plan) = &self.replace_plan else {
            return self
                .insert(connection, statement, branch, progress, None)
                .await;
        };
        let deleted = replace_plan
            .run(connection, statement, branch, progress)
            .await?;
        let mut keys = Keys::new();
        let inserted = self
            .insert(connection, statement, branch, progress, Some(&mut keys))
            .await;
        let steps = inserted.map_err(|error| match error_number(&error) {
            Some(codes::DUP_ENTRY) => sqlx::Error::from(Error::RowsMoved {
                table: self.table.display_name(),
                what: error.to_string(),
            }),
            _ => error,
        })?;
        for row in &deleted.rows {
            let mut own = Keys::new();
            add_keys(&mut own, &self.table, row);
            if own.is_disjoint(&keys) {
                return Err(row_error(
                    &self.table,
                    "REPLACE deleted it, but none of the new rows replaces it, because a \
                     value was converted when it was stored; pass values of the column's own \
                     type",
                ));
            }
        }
        Ok(add_result(steps, deleted.done))
    }

    async fn insert(
        &self,
        connection: &mut MySqlConnection,
        statement: &Statement,
        branch: &mut Branch,
        progress: &mut Progress,
        keys: Option<&mut Keys>,
    ) -> Result<Vec<Step>, sqlx::Error> {
        let mut resolved = None;
        if let Some(unclear) = &self.unclear_serials
            && let Some(write) = unclear.resolve(connection, statement).await?
        {
            resolved = match Images::new(
                &unclear.sql,
                &write,
                &unclear.info,
                &self.lean,
                self.view.is_some(),
            ) {
                // RETURNING shows the rows, whoever has chosen their keys.
                Err(_) if matches!(self.images, Images::Returned(_)) => None,
                images => Some(images?),
            };
        }
        match resolved.as_ref().unwrap_or(&self.images) {
            Images::Returned(plan) => {
                plan.run(connection, statement, branch, progress, keys)
                    .await
            }
            Images::ByKey(plan) => {
                plan.run(connection, statement, branch, progress, keys)
                    .await
            }
            Images::ConflictingInsert(plan) => {
                plan.run(connection, statement, branch, progress).await
            }
        }
    }
}

/// Adds the affected-row count of an earlier statement to a statement's output, unless that output
/// has rows.
fn add_result(steps: Vec<Step>, earlier: MySqlQueryResult) -> Vec<Step> {
    if steps.iter().any(sqlx::Either::is_right) {
        return steps;
    }
    let mut total = earlier;
    total.extend(steps.into_iter().filter_map(sqlx::Either::left));
    vec![sqlx::Either::Left(total)]
}

/// Who supplies the `AUTO_INCREMENT` value, according to the statement text.
#[derive(Debug)]
enum Generated {
    /// The table has no `AUTO_INCREMENT` column.
    Never,
    /// The database generates the value for every row. Holds the column's position.
    Always(usize),
    /// The statement supplies the value for every row. Holds the column's position.
    Given(usize),
    /// The statement supplies the value for some rows. Holds the column's position, and for each row
    /// whether its value is generated.
    Mixed(usize, Vec<bool>),
}

impl Generated {
    fn of(parts: &InsertParts, info: &TableInfo) -> Result<Self, Error> {
        let Some(position) = info.auto_increment else {
            return Ok(Self::Never);
        };
        let name = &info.table.columns[position].name;
        let columns = parts.columns.as_ref().unwrap_or(&info.visible);
        let Some(place) = columns.iter().position(|c| c.eq_ignore_ascii_case(name)) else {
            return Ok(Self::Always(position));
        };
        let unclear = || {
            refuse(
                format!(
                    "the agent cannot tell whether the statement or the database supplies the \
                 values of {name}"
                ),
                ADD_RETURNING,
            )
        };
        let rows = parts.rows.as_ref().ok_or_else(unclear)?;
        let is_absent = |row: &Vec<Cell>| row.get(place).is_none_or(|c| c.kind == CellKind::Absent);
        let absent: Vec<bool> = rows.iter().map(is_absent).collect();
        match (absent.contains(&true), absent.contains(&false)) {
            (false, _) => Ok(Self::Given(position)),
            (true, false) => Ok(Self::Always(position)),
            // RETURNING leaves out the skipped rows, so the others cannot be matched to the text.
            _ if parts.conflict == OnConflict::Ignore => Err(unclear()),
            _ => Ok(Self::Mixed(position, absent)),
        }
    }
}
