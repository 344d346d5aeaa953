//! A lock on a single Redis server. The server must run with `appendfsync always` and must not fail
//! over to a replica, because a counter that goes backward issues duplicate tokens.

use std::time::Duration;

use anyhow::Result;
use redis::{Cmd, aio::MultiplexedConnection};
use uuid::Uuid;

use crate::{Held, POLL};

const TAKE: &str = "if redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then return redis.call('INCR', KEYS[2]) end";
/// Deletes the key only if the caller still owns it, since it may have passed to another holder.
pub(crate) const RELEASE: &str =
    "if redis.call('GET', KEYS[1]) == ARGV[1] then redis.call('DEL', KEYS[1]) end";

/// Builds a script call with the keys of the lock and its counter. The braces keep both on one
/// shard.
pub(crate) fn script(text: &str, name: &str, owner: &str) -> Cmd {
    let mut eval = redis::cmd("EVAL");
    eval.arg(text)
        .arg(2)
        .arg(format!("lock:{{{name}}}"))
        .arg(format!("token:{{{name}}}"))
        .arg(owner);
    eval
}

/// Waits for the lock and acquires it for `term`.
///
/// # Errors
/// If a Redis command fails.
pub async fn take(mut redis: MultiplexedConnection, name: &str, term: Duration) -> Result<Held> {
    let owner = Uuid::new_v4().to_string();
    let (mut take, release) = (script(TAKE, name, &owner), script(RELEASE, name, &owner));
    take.arg(term.as_millis() as u64);
    loop {
        if let Some(token) = take.query_async(&mut redis).await? {
            let release = Box::pin(async move { Ok(release.exec_async(&mut redis).await?) });
            return Ok(Held { token, release });
        }
        tokio::time::sleep(POLL).await;
    }
}
