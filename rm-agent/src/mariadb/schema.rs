//! Implements `accede schema` for MariaDB.

mod roles;

use std::sync::Arc;

use accede_connect::Login;
use sqlx::{MySqlPool, mysql::MySqlConnectOptions};

use super::{AtPool, plan::Planner, privileges, session::NEUTRAL_SETTINGS, start_check};
use crate::{
    engine::{
        planning::{allowed::Allowed, samples::Samples},
        pool::single,
        schema::{OtherRole, Refusal, TableSupport},
        tables::own_tables,
    },
    error::Error,
};

/// The migrations that this library ships; [`create`] runs the same text.
const SQL: &str = concat!(
    include_str!("../../migrations/mariadb/0001_accede.sql"),
    "\n",
    include_str!("../../migrations/mariadb/0002_accede_fence.sql"),
    "\n",
    include_str!("../../migrations/mariadb/0003_accede_message.sql"),
    "\n",
    include_str!("../../migrations/mariadb/0004_accede_delivery.sql"),
    "\n",
    include_str!("../../migrations/mariadb/0005_accede_lease.sql"),
    "\n",
    include_str!("../../migrations/mariadb/0006_accede_position.sql"),
    "\n",
    include_str!("../../migrations/mariadb/0007_accede_outbox_checks.sql"),
    "\n",
    include_str!("../../migrations/mariadb/0008_accede_undone.sql"),
);

async fn connect(url: &str) -> Result<MySqlPool, Error> {
    let options: MySqlConnectOptions = Login::parse(url).map_err(Error::Configuration)?.options;
    let pool = single::connect(options).await?;
    // The pool has a single connection, so these session settings apply to all later queries.
    let set = sqlx::raw_sql(sqlx::AssertSqlSafe(format!(
        "SET SESSION {NEUTRAL_SETTINGS}"
    )));
    let set = set.execute(&pool).await;
    set.map_err(Error::database("connecting to the database"))?;
    Ok(pool)
}

/// Creates this library's tables where they are missing. Safe to repeat.
pub(crate) async fn create(url: &str) -> Result<(), Error> {
    let pool = connect(url).await?;
    let create = async {
        start_check::require_supported_server(&pool).await?;
        // The migrations would add their columns to Seata's table, and succeed.
        start_check::refuse_seata(&pool).await?;
        let created = sqlx::raw_sql(SQL).execute(&pool).await;
        created.map_err(Error::database("creating the tables"))
    };
    let created = create.await;
    pool.close().await;
    created.map(drop)
}

/// Checks that this library's tables exist and have the expected definitions.
pub(crate) async fn check(url: &str) -> Result<(), Error> {
    let pool = connect(url).await?;
    let checked = match start_check::check(&pool).await {
        Ok(()) => start_check::check_fences(&pool).await,
        wrong => wrong,
    };
    pool.close().await;
    checked
}

/// Lists the other roles that can read or write this library's tables.
pub(crate) async fn other_roles(url: &str) -> Result<Vec<OtherRole>, Error> {
    let pool = connect(url).await?;
    let found = roles::others(&pool).await;
    pool.close().await;
    found.map_err(Error::database("reading the privileges of other roles"))
}

/// Reports which kinds of statement AT supports on each table.
pub(crate) async fn tables(url: &str) -> Result<Vec<TableSupport>, Error> {
    let planner = Planner::new(Allowed::default(), None);
    plan_samples(&connect(url).await?, &planner).await
}

/// Like [`tables`], with what the pool's builder has allowed.
pub(crate) async fn tables_of(pool: &AtPool) -> Result<Vec<TableSupport>, Error> {
    plan_samples(pool.phase_two(), pool.planner()).await
}

async fn plan_samples(
    pool: &MySqlPool,
    planner: &Arc<Planner>,
) -> Result<Vec<TableSupport>, Error> {
    let tables = Samples::read(pool, COLUMNS).await?;
    let missing = privileges::missing(pool).await?;
    let mut connection = pool
        .acquire()
        .await
        .map_err(Error::database("connecting"))?;
    let mut all = Vec::with_capacity(tables.len());
    for samples in tables {
        let mut planned = Vec::new();
        for sql in &samples.statements {
            planned.push(planner.plan(sql, &mut connection).await.map(drop));
        }
        all.push(samples.judge(planned)?);
    }
    for (table, missing) in missing
        .iter()
        .filter(|(table, _)| !own_tables::is_own(table))
    {
        refuse_without_privileges(&mut all, table, missing);
    }
    Ok(all)
}

/// Refuses the writes to a table whose undo needs one of the `missing` privileges.
fn refuse_without_privileges(all: &mut Vec<TableSupport>, table: &str, missing: &[&str]) {
    let place = all.partition_point(|support| *support.table < *table);
    // There are no samples for a table whose columns are all hidden from the user.
    if all.get(place).is_none_or(|support| support.table != table) {
        let (table, insert, update, delete) = (table.to_owned(), None, None, None);
        all.insert(
            place,
            TableSupport {
                table,
                insert,
                update,
                delete,
            },
        );
    }
    let (
        TableSupport {
            insert,
            update,
            delete,
            ..
        },
        list,
    ) = (&mut all[place], missing.join(", "));
    for (write, undo) in [(insert, "DELETE"), (update, "UPDATE"), (delete, "INSERT")] {
        if missing.contains(&undo) || missing.contains(&"SELECT") {
            write.get_or_insert_with(|| Refusal {
                reason: format!(
                    "the database user lacks {list} on it, so a rollback would be stuck"
                ),
                advice: format!("run GRANT {list} ON <database>.* TO <user>"),
            });
        }
    }
}

/// The query that lists the writable columns of each table, for [`Samples::read`].
const COLUMNS: &str = "
SELECT NULL, TABLE_NAME, COLUMN_NAME, CAST(COLUMN_KEY = 'PRI' AS SIGNED)
FROM information_schema.COLUMNS
WHERE TABLE_SCHEMA = DATABASE() AND COALESCE(GENERATION_EXPRESSION, '') = ''
  AND TABLE_NAME IN (SELECT TABLE_NAME FROM information_schema.TABLES
                     WHERE TABLE_SCHEMA = DATABASE() AND TABLE_TYPE NOT IN ('VIEW', 'SEQUENCE'))
ORDER BY CAST(TABLE_NAME AS BINARY), ORDINAL_POSITION";

/// The SQL that [`create`] runs.
pub(crate) fn print() -> &'static str {
    SQL
}
