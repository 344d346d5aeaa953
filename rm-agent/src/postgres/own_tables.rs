//! SQL for Accede's own tables on PostgreSQL.

use std::time::Duration;

use accede_proto::Xid;
use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, PgPool, Postgres, Row as _, postgres::PgRow};

use super::{
    AtPool,
    branch::in_time,
    codes,
    commit::{self, ID},
    connection::{PooledConnection, Session},
    messages,
    phase_two::{self, is_of_branches, release_after_error},
    pooler::PHASE_TWO_SETTINGS,
    standby,
};
use crate::{
    clock,
    engine::{
        phase_two::{
            connect,
            finish::{BranchKey, PhaseTwoError},
        },
        tables::{
            messages::{RowKey, outbox::NewRow, outgoing::Message},
            own_tables::{Begun, Opened, OwnTables, Refusal, answered, look_over_network},
        },
        transaction::outcome::NotCommitted,
    },
    error::{Error, sql_state},
    limits,
};

fn ids(rows: &[RowKey]) -> String {
    let ids: Vec<String> = rows.iter().map(|row| row.id.to_string()).collect();
    format!("'{{{}}}'::bigint[]", ids.join(","))
}

impl OwnTables for Postgres {
    type Begun = ();

    const NOW: &'static str = "clock_timestamp()";

    fn find_table(name: &'static str) -> String {
        format!("SELECT 1 WHERE to_regclass('{name}') IS NOT NULL")
    }

    fn table(_: &AtPool, name: &str) -> String {
        name.to_owned()
    }

    fn text(text: &str) -> String {
        format!("convert_from({}, 'UTF8')", Self::bytes(text.as_bytes()))
    }

    fn bytes(bytes: &[u8]) -> String {
        format!("'\\x{}'::bytea", hex::encode(bytes))
    }

    fn age_ms(column: &str) -> String {
        format!(
            "CASE WHEN isfinite({column}) \
             THEN greatest(0, extract(epoch FROM clock_timestamp() - {column}) * 1000)::bigint END"
        )
    }

    /// Converts `text` to bytes: UTF-8, or unchanged in a `SQL_ASCII` database, which may hold
    /// invalid UTF-8 that would fail the conversion.
    fn as_bytes(text: &str) -> String {
        format!(
            "convert_to({text}, CASE getdatabaseencoding() WHEN 'SQL_ASCII' THEN 'SQL_ASCII' ELSE 'UTF8' END)"
        )
    }

    fn is_older(column: &str, age: Duration) -> String {
        let age = age.as_millis();
        format!("{column} <= clock_timestamp() - {age} * interval '1 millisecond'")
    }

    fn after(time: Duration) -> String {
        let time = time.as_millis();
        format!("clock_timestamp() + {time} * interval '1 millisecond'")
    }

    fn before(time: Duration) -> String {
        format!("now() - {} * interval '1 millisecond'", time.as_millis())
    }

    /// The SQL condition that selects these message rows. It uses a subquery, which PostgreSQL
    /// hashes; a list of pairs would be planned as a long chain of ORs.
    fn is_one_of(rows: &[RowKey]) -> String {
        let uuids: Vec<&str> = rows.iter().map(|row| &*row.message_id).collect();
        format!(
            "(id, message_id) IN (SELECT * FROM unnest({}, '{{{}}}'::uuid[]))",
            ids(rows),
            uuids.join(",")
        )
    }

    fn delete_messages(table: &str, rows: &[RowKey]) -> String {
        // IS TRUE keeps the planner from turning the subquery into a join, which could be
        // quadratic.
        format!(
            "SET LOCAL synchronous_commit = off; DELETE FROM {table} WHERE id = ANY ({}) AND ({}) IS TRUE",
            ids(rows),
            Self::is_one_of(rows)
        )
    }

    /// Sets the key afterwards, because a trigger renumbers the rows that are inserted with one.
    /// Clears `accede.xid`, which may be `required` for the role.
    fn insert_message_at(id: i64, key: &str, columns: &str, values: &str) -> String {
        format!(
            "SET LOCAL accede.xid = ''; \
             INSERT INTO accede_outbox (id, {columns}) OVERRIDING SYSTEM VALUE VALUES ({id}, {values}); \
             UPDATE accede_outbox SET ordering_key = {key} WHERE id = {id}"
        )
    }

    fn in_time(_: &Begun<Self>, left: Duration) -> String {
        in_time(left)
    }

    fn enter(insert: String, table: &str, _: BranchKey) -> String {
        format!(
            "{insert} ON CONFLICT (xid, branch_id) DO UPDATE SET xid = {table}.xid RETURNING status"
        )
    }

    fn is_of_branches(table: &str, branches: &[BranchKey]) -> String {
        is_of_branches(table, branches)
    }

    fn no_older_transaction_sql(column: &str) -> String {
        format!(
            "{column} < coalesce(
               (SELECT min(a.xact_start) FROM pg_catalog.pg_stat_activity a
                WHERE a.datname = current_database() AND a.pid <> pg_backend_pid()), 'infinity')"
        )
    }

    fn query_pool(pool: &PgPool, text: String) -> BoxFuture<'_, Result<Vec<PgRow>, sqlx::Error>> {
        Box::pin(look_over_network(
            pool,
            format!("{}; {text}", *PHASE_TWO_SETTINGS),
        ))
    }

    fn finish_returning(
        pool: &AtPool,
        text: String,
    ) -> BoxFuture<'_, Result<Vec<PgRow>, PhaseTwoError>> {
        let text = AssertSqlSafe(format!("{}; {text}", *PHASE_TWO_SETTINGS));
        Box::pin(async move {
            let mut pooled = connect(pool.phase_two()).await?;
            let rows = answered(sqlx::raw_sql(text).fetch_all(pooled.get())).await;
            let rows = rows.map_err(|error| phase_two::failure(&error));
            match &rows {
                Ok(_) => pooled.clean(),
                Err(error) => release_after_error(&mut pooled, error).await,
            }
            rows
        })
    }

    fn write_message<'c>(
        pool: &AtPool,
        connection: &'c mut Self::Connection,
        row: NewRow<'_>,
    ) -> BoxFuture<'c, Result<Self::QueryResult, sqlx::Error>> {
        messages::write(pool, connection, row)
    }

    fn defer_message<'c>(
        pool: &'c AtPool,
        pooled: &'c mut PooledConnection,
        message: &'c Message,
    ) -> BoxFuture<'c, Result<Option<String>, sqlx::Error>> {
        Box::pin(messages::defer(pool, pooled, message))
    }

    fn is_no_table(error: &sqlx::Error) -> bool {
        sql_state(error).as_deref() == Some(codes::UNDEFINED_TABLE)
    }

    fn refusal(error: &sqlx::Error) -> Option<Refusal> {
        let is_outage = matches!(Self::failure(error), PhaseTwoError::Unavailable { .. });
        // Recognize a row-level security error by the server routine that raised it: its message
        // depends on the locale, and its SQLSTATE is that of a missing privilege.
        let server_error = error.as_database_error()?;
        let server_error = server_error.try_downcast_ref::<sqlx::postgres::PgDatabaseError>()?;
        match sql_state(error)?.as_str() {
            _ if server_error.routine() == Some("check_enable_rls") => Some(Refusal::RowSecurity),
            codes::INSUFFICIENT_PRIVILEGE if !is_outage => Some(Refusal::Privilege {
                find_grantee: "SELECT quote_ident(current_user)",
            }),
            codes::READ_ONLY_SQL_TRANSACTION => Some(Refusal::ReadOnly),
            codes::DEADLOCK_DETECTED
            | codes::LOCK_NOT_AVAILABLE
            | codes::QUERY_CANCELED
            | codes::SERIALIZATION_FAILURE => None,
            _ => (!is_outage).then_some(Refusal::Other),
        }
    }

    fn open(pool: &AtPool, text: String) -> BoxFuture<'_, Opened<Self>> {
        let message = format!("{}; {}; {text}", pool.begin_sql(), *PHASE_TWO_SETTINGS);
        Box::pin(async move {
            let mut pooled = pool.acquire_for_phase_two().await?;
            pooled.mark_dirty();
            let rows = sqlx::raw_sql(AssertSqlSafe(message)).fetch_all(pooled.get());
            let rows = rows.await?;
            Ok((pooled, rows))
        })
    }

    fn begin_try<'c>(
        pool: &'c AtPool,
        pooled: &'c mut PooledConnection,
        of: &'c PgPool,
        lock_wait: Duration,
    ) -> BoxFuture<'c, Result<Begun<Self>, Error>> {
        // The handler's changes to its session are not tracked, so forget the session's state.
        *pooled.session() = Session::default();
        let timeout = lock_wait.max(limits::MIN_LOCK_TIMEOUT).as_millis();
        // A commit that is reported as done must survive a database crash.
        let message = format!(
            "{}; SELECT pg_backend_pid(), set_config('lock_timeout', '{timeout}', true), \
             CASE current_setting('synchronous_commit') \
             WHEN 'off' THEN set_config('synchronous_commit', 'on', true) END",
            pool.begin_sql()
        );
        Box::pin(async move {
            let send = pooled.first(of, |connection, _| {
                Box::pin(sqlx::raw_sql(AssertSqlSafe(message.clone())).fetch_all(connection))
            });
            let answer = send
                .await
                .map_err(Error::database("beginning the branch"))?;
            let backend = answer.first().and_then(|row| row.try_get::<i32, _>(0).ok());
            Ok(Begun {
                at: clock::now(),
                backend: backend.map(i64::from),
                own: (),
            })
        })
    }

    fn commit_with<'c>(
        pooled: &'c mut PooledConnection,
        xid: Xid,
        _: &'c Begun<Self>,
        insert: String,
    ) -> BoxFuture<'c, Result<(), NotCommitted>> {
        let message = format!("{insert}; SELECT {ID}; COMMIT");
        Box::pin(commit::send(pooled.get(), xid, message))
    }

    fn send_commit(
        connection: &mut Self::Connection,
        text: String,
    ) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(standby::commit(connection, text))
    }

    fn await_standby(pool: &AtPool) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(pool.await_standby())
    }

    fn failure(error: &sqlx::Error) -> PhaseTwoError {
        phase_two::failure(error)
    }
}
