//! RedLock on several independent servers, with a second round that guarantees increasing tokens.
//!
//! Round one sets the key on a majority and reads their counters. Round two writes the highest
//! value plus one to a majority, but only on servers where this owner still holds the key. Any two
//! majorities share a server, so every later holder reads that number. `./dev models` checks this.
//! No server may lose a write that it has acknowledged.

use std::time::Duration;

use futures_util::future::join_all;
use redis::{Cmd, aio::MultiplexedConnection};
use tokio::time::{sleep, timeout};
use uuid::Uuid;

use crate::{
    Held, POLL,
    on_redis::{RELEASE, script},
};

const TAKE: &str = "if redis.call('SET', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2]) then \
                    return tonumber(redis.call('GET', KEYS[2]) or 0) end";
const RAISE: &str = "if redis.call('GET', KEYS[1]) == ARGV[1] then \
                     if tonumber(redis.call('GET', KEYS[2]) or 0) < tonumber(ARGV[2]) then redis.call('SET', KEYS[2], ARGV[2]) end \
                     return 1 end";

/// Waits for the lock and acquires it for `term`. A minority of the servers may be down.
pub async fn take(servers: Vec<MultiplexedConnection>, name: &str, term: Duration) -> Held {
    let request_timeout = term / 4;
    loop {
        let owner = Uuid::new_v4();
        let call = |text| script(text, name, &owner.to_string());
        let release = call(RELEASE);
        let counters = ask_all(
            &servers,
            call(TAKE).arg(term.as_millis() as u64),
            request_timeout,
        )
        .await;
        let token = counters.iter().max().map_or(1, |highest| highest + 1);
        let is_majority = |answers: &[u64]| answers.len() > servers.len() / 2;
        if is_majority(&counters)
            && is_majority(&ask_all(&servers, call(RAISE).arg(token), request_timeout).await)
        {
            let release = Box::pin(async move {
                ask_all(&servers, &release, request_timeout).await;
                Ok(())
            });
            return Held { token, release };
        }
        ask_all(&servers, &release, request_timeout).await;
        // Add jitter, so that competing clients do not split the servers between them again.
        sleep(POLL + POLL * u32::from(owner.as_bytes()[0]) / 256).await;
    }
}

/// Sends a command to all Redis servers, and returns the integer replies that arrive in time.
async fn ask_all(
    servers: &[MultiplexedConnection],
    command: &Cmd,
    request_timeout: Duration,
) -> Vec<u64> {
    let ask = |mut server| async move {
        timeout(
            request_timeout,
            command.query_async::<Option<u64>>(&mut server),
        )
        .await
        .ok()?
        .ok()?
    };
    join_all(servers.iter().cloned().map(ask))
        .await
        .into_iter()
        .flatten()
        .collect()
}
