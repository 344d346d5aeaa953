//! Limits of the console.

use std::time::Duration;

/// Bytes of a form that is sent.
pub(crate) const FORM_BYTES: usize = 32 * 1024;
/// How long a login lasts.
pub(crate) const SESSION: Duration = Duration::from_secs(12 * 3600);
/// Logins of one client at a time. The oldest makes room for a new one.
pub(crate) const SESSIONS_PER_CLIENT: usize = 256;
/// Transactions on one page of a list.
pub(crate) const PAGE_ROWS: u32 = 50;
/// Transactions in each list of the overview.
pub(crate) const OVERVIEW_ROWS: u32 = 8;
/// Different pages that are kept live. Further ones are not updated until there is room.
pub(crate) const LIVE_PAGES: usize = 256;
/// A page counts as looked at for so long after a browser has asked for its update.
pub(crate) const LOOKED_AT: Duration = Duration::from_secs(5);
/// All viewers of a page get the same update for at least so long.
pub(crate) const FRESH: Duration = Duration::from_secs(1);
/// Updates of all pages together take one part in so many of a core's time. They come less often otherwise.
pub(crate) const LIVE_SHARE: u32 = 200;
