//! Writes outbox messages on PostgreSQL. The statement is prepared if connections keep their
//! sessions, because planning it costs more than running it.

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, PgConnection, Postgres, postgres::PgQueryResult};

use super::{AtPool, connection::PooledConnection};
use crate::engine::{
    dialect::Driver as _,
    tables::messages::{
        outbox::{self, INSERT, NewRow},
        outgoing::Message,
    },
};

pub(super) fn write<'c>(
    pool: &AtPool,
    connection: &'c mut PgConnection,
    row: NewRow<'_>,
) -> BoxFuture<'c, Result<PgQueryResult, sqlx::Error>> {
    if pool.is_behind_pooler() {
        return Postgres::send(connection, outbox::insert::<Postgres>(row));
    }
    let NewRow { message, sender } = row;
    let insert = format!("{INSERT} ($1::uuid, $2, $3, $4, $5, $6, $7, $8)");
    let insert = sqlx::query(AssertSqlSafe(insert))
        .bind(message.id.to_string())
        .bind(sender.map(|(xid, _)| xid.as_u64().cast_signed()))
        .bind(sender.and_then(|(_, branch)| branch).map(u32::cast_signed))
        .bind(&message.topic)
        .bind(&message.key)
        .bind(message.headers_json())
        .bind(&message.body)
        .bind(message.may_go_unheard);
    Box::pin(insert.execute(connection))
}

pub(super) async fn defer(
    pool: &AtPool,
    pooled: &mut PooledConnection,
    message: &Message,
) -> Result<Option<String>, sqlx::Error> {
    let texts = [Some(&message.topic), message.key.as_ref()];
    // A NUL would end the statement's text. As a bound parameter, it gets a clear database error.
    if !pool.sessions_stay() || texts.iter().flatten().any(|text| text.contains('\0')) {
        return Ok(None);
    }
    if !pooled.session().message_prepared {
        prepare(pooled.get()).await?;
        pooled.session().message_prepared = true;
    }
    let [topic, key] = texts.map(literal);
    Ok(Some(format!(
        r"EXECUTE accede_message('{}', {topic}, {key}, {}, E'\\x{}', {}); ",
        message.id,
        literal(message.headers_json().as_ref()),
        hex::encode(&message.body),
        message.may_go_unheard
    )))
}

async fn prepare(connection: &mut PgConnection) -> Result<(), sqlx::Error> {
    let query = sqlx::raw_sql("SELECT FROM pg_prepared_statements WHERE name = 'accede_message'");
    if query.fetch_all(&mut *connection).await?.is_empty() {
        let prepare =
            format!("PREPARE accede_message AS {INSERT} ($1, NULL, NULL, $2, $3, $4, $5, $6)");
        Postgres::send(connection, prepare).await?;
    }
    Ok(())
}

/// An SQL literal in pure ASCII, so that it means the same under all session settings.
fn literal(text: Option<&String>) -> String {
    let Some(text) = text else {
        return "NULL".to_owned();
    };
    if text.is_ascii() {
        format!("E'{}'", text.replace('\\', r"\\").replace('\'', "''"))
    } else {
        format!(
            r"convert_from(E'\\x{}', 'UTF8')",
            hex::encode(text.as_bytes())
        )
    }
}
