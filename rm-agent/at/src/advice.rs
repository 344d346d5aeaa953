//! Words the advice in an error for its reader. A Rust program gets the names of methods. A user of
//! the proxy gets its flags, and no XA mode on MySQL, where the proxy has none.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

static IS_FOR_PROXY: AtomicBool = AtomicBool::new(false);

/// From now on, this process's errors advise users of the proxy. Call it before any pool is built.
pub fn advise_proxy_users() {
    IS_FOR_PROXY.store(true, Relaxed);
}

pub(crate) fn is_for_proxy() -> bool {
    IS_FOR_PROXY.load(Relaxed)
}

/// Picks the wording for this process.
pub fn choose<T>(library: T, proxy: T) -> T {
    if is_for_proxy() { proxy } else { library }
}

/// Adds XA mode as an alternative to advice for MySQL and MariaDB, if the reader has that mode.
#[macro_export]
macro_rules! or_mysql_xa {
    ($advice:literal) => {
        $crate::advice::choose(concat!($advice, ", or use XA mode"), $advice)
    };
}

/// The advice for what AT cannot do in any form on MySQL and MariaDB.
pub fn use_mysql_xa() -> &'static str {
    choose("use XA mode", "run it outside the global transaction")
}

/// The advice for a statement that writes to `accede_outbox` directly.
pub fn how_to_publish(is_mysql: bool) -> &'static str {
    let proxy = if is_mysql {
        "under an XID, only add messages, with INSERT INTO accede_outbox (…) VALUES (…), without \
         IGNORE or a database's name"
    } else {
        "run `accede schema create URL`, so that it holds messages until the global decision"
    };
    choose(
        "in Rust, send messages with `publish`, so that they wait for the global decision; \
         otherwise, send them after the global transaction",
        proxy,
    )
}
