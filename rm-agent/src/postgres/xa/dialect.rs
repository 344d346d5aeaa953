//! Implements the agent's database-specific XA operations for PostgreSQL.

use accede_proto::Xid;
use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, Postgres, Row as _};

use super::{Local, XaFacts, has_written, prepare, statement::DIALECT};
use crate::{
    at::token::Token,
    clock,
    engine::{
        dialect::Concurrent,
        phase_two::finish::BranchKey,
        xa::{
            open::{End, Vote},
            pool::XaState,
            statement::Text,
        },
    },
    error::Error,
    limits,
    postgres::{
        AtPool, Branch, XaConnection,
        branch::FENCE_STATEMENT,
        connection::{PooledConnection, Session, XaSession},
    },
    registrar::RowLocks,
};

impl Concurrent for Postgres {
    type XaFacts = XaFacts;
    type Local = Local;

    fn xa(pool: &AtPool) -> &XaState<Self> {
        pool.xa_state()
    }

    fn check_xa(pool: &AtPool) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(pool.xa_known().check(pool))
    }

    fn begin_xa(connection: &mut XaConnection) -> BoxFuture<'_, Result<(), sqlx::Error>> {
        Box::pin(begin(connection))
    }

    fn inspect<'c>(
        connection: &'c mut XaConnection,
        sql: &'c str,
    ) -> BoxFuture<'c, Result<Text, Error>> {
        Box::pin(std::future::ready(inspect(connection, sql)))
    }

    fn has_written(pooled: &mut PooledConnection) -> BoxFuture<'_, Result<bool, sqlx::Error>> {
        Box::pin(has_written(pooled))
    }

    fn commit_unwritten(_: &mut PooledConnection) -> String {
        "COMMIT".to_owned()
    }

    fn prepare_xa<'c>(
        pool: &'c AtPool,
        pooled: &'c mut PooledConnection,
        xid: Xid,
        branch: &'c Branch,
        locks: RowLocks,
    ) -> BoxFuture<'c, Result<(), Error>> {
        Box::pin(prepare(pool, pooled, xid, branch, locks))
    }

    fn end_local<'c>(
        pool: &'c AtPool,
        key: BranchKey,
        local: &'c mut Local,
        end: End,
    ) -> BoxFuture<'c, Vote> {
        Box::pin(local.end(pool, key, end))
    }

    fn roll_back_local(local: &mut Local) -> BoxFuture<'_, bool> {
        Box::pin(local.roll_back())
    }
}

fn inspect(connection: &mut XaConnection, sql: &str) -> Result<Text, Error> {
    let (text, words) = DIALECT.read(sql)?;
    let deallocates =
        |word: &Token| word.is_word(sql, "DEALLOCATE") || word.is_word(sql, "DISCARD");
    if words.iter().any(deallocates) {
        connection.pooled.session().xa = XaSession::Unknown;
        if let Some(branch) = &mut connection.branch {
            branch.own.may_have_deallocated = true;
        }
    }
    Ok(text)
}

/// Sends BEGIN and the lock timeout in one message. If the session's state is not cached, the
/// message also queries the backend process id, and whether the fence statement is prepared.
async fn begin(connection: &mut XaConnection) -> Result<(), sqlx::Error> {
    let XaConnection {
        at, pooled, branch, ..
    } = connection;
    let known = if at.sessions_stay() {
        pooled.session().xa
    } else {
        XaSession::Unknown
    };
    // Forget AT's session state, because XA statements may invalidate it unnoticed.
    *pooled.session() = Session {
        xa: known,
        ..Session::default()
    };
    let branch = branch.as_mut().expect("only called for a branch");
    let timeout = branch.lock_wait().max(limits::MIN_LOCK_TIMEOUT).as_millis();
    let begin = at.begin_sql();
    let send = pooled.first(at.sqlx_pool(), |connection, session| {
        // A query in the branch would fix its isolation level and its snapshot.
        let question = match session.xa {
            XaSession::Known { .. } => String::new(),
            XaSession::Unknown => format!(
                "BEGIN; SELECT pg_backend_pid(), EXISTS (SELECT FROM \
                 pg_prepared_statements WHERE name = '{FENCE_STATEMENT}'); COMMIT; "
            ),
        };
        let message = format!("{question}{begin}; SET LOCAL lock_timeout = {timeout}");
        Box::pin(sqlx::raw_sql(AssertSqlSafe(message)).fetch_all(connection))
    });
    let answer = send.await?;
    branch.begun = Some(clock::now());
    let session = pooled.session();
    if let Some(row) = answer.first() {
        let backend = i64::from(row.try_get::<i32, _>(0)?);
        branch.backend = Some(backend);
        if at.sessions_stay() && !branch.own.may_have_deallocated {
            session.xa = XaSession::Known {
                backend,
                fence_prepared: row.try_get(1)?,
            };
        }
    } else if let XaSession::Known { backend, .. } = session.xa {
        branch.backend = Some(backend);
    }
    Ok(())
}
