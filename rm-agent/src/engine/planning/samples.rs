//! Sample statements with which `accede schema check` asks a planner about each table.

use sqlx::Pool;

use crate::{
    engine::{
        dialect::Dialect,
        schema::{Refusal, TableSupport},
        tables::own_tables,
    },
    error::Error,
};

/// A sample INSERT, UPDATE and DELETE for one table, which are planned to find out whether AT
/// supports them.
pub(crate) struct Samples {
    table: String,
    pub(crate) statements: [String; 3],
}

impl Samples {
    /// Builds the sample statements for every table. `query` returns a row per writable column,
    /// sorted by table: the schema (NULL if the table needs none), the table, the column, and 1 if
    /// an UPDATE usually leaves the column alone.
    pub(crate) async fn read<DB: Dialect>(
        pool: &Pool<DB>,
        query: &str,
    ) -> Result<Vec<Self>, Error> {
        let read = async {
            let rows = DB::fetch_rows(&mut *pool.acquire().await?, query.to_owned()).await?;
            let column = |row| {
                let name = |column| DB::read_text(row, column).map(Option::unwrap_or_default);
                let table = (DB::read_text(row, 0)?, name(1)?);
                Ok((table, DB::quote(&name(2)?), DB::read_int(row, 3)? == 1))
            };
            rows.iter()
                .map(column)
                .collect::<Result<Vec<_>, sqlx::Error>>()
        };
        let mut columns = read.await.map_err(Error::database("listing the tables"))?;
        // In a database with schemas, the name alone does not identify Accede's tables, so the
        // query itself excludes them.
        columns.retain(|((schema, table), ..)| schema.is_some() || !own_tables::is_own(table));
        let tables = columns.chunk_by(|a, b| a.0 == b.0).map(|columns| {
            let (schema, table) = &columns[0].0;
            let names: Vec<&str> = schema.iter().chain([table]).map(String::as_str).collect();
            let quoted: Vec<String> = names.iter().map(|name| DB::quote(name)).collect();
            let quoted = quoted.join(".");
            let all: Vec<&str> = columns.iter().map(|(_, name, _)| name.as_str()).collect();
            let only_keys = columns.iter().all(|(.., is_key)| *is_key);
            let assigned = columns.iter().filter(|(.., is_key)| only_keys || !is_key);
            let assigned: Vec<String> = assigned.map(|(_, c, _)| format!("{c} = {c}")).collect();
            let (values, all) = (vec!["1"; all.len()].join(", "), all.join(", "));
            Self {
                table: names.join("."),
                statements: [
                    format!("INSERT INTO {quoted} ({all}) VALUES ({values})"),
                    format!("UPDATE {quoted} SET {}", assigned.join(", ")),
                    format!("DELETE FROM {quoted}"),
                ],
            }
        });
        Ok(tables.collect())
    }

    /// Summarizes `planned`, the planner's result for each sample statement.
    pub(crate) fn judge(self, planned: Vec<Result<(), Error>>) -> Result<TableSupport, Error> {
        let planned = planned.into_iter();
        let mut refusals = planned.map(|planned| refusal(&self.table, planned));
        let mut next = || refusals.next().unwrap_or(Ok(None));
        let (insert, update, delete) = (next()?, next()?, next()?);
        Ok(TableSupport {
            table: self.table,
            insert,
            update,
            delete,
        })
    }
}

/// Extracts the reason why a write to the table `written` is refused. Other errors are propagated.
pub(crate) fn refusal(written: &str, planned: Result<(), Error>) -> Result<Option<Refusal>, Error> {
    let (reason, advice) = match planned {
        Ok(()) => return Ok(None),
        Err(Error::Statement { part, advice }) => (part, advice),
        Err(Error::Table {
            table,
            part,
            advice,
        }) => {
            if table == written || table.ends_with(&format!(".{written}")) {
                (part, advice)
            } else {
                (format!("{table}: {part}"), advice)
            }
        }
        Err(error) => return Err(error),
    };
    Ok(Some(Refusal { reason, advice }))
}
