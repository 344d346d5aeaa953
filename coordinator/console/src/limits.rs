//! Limits of the console.

use std::time::Duration;

/// Maximum size of a submitted form, in bytes.
pub(crate) const FORM_BYTES: usize = 32 * 1024;
/// How long a login lasts.
pub(crate) const SESSION: Duration = Duration::from_secs(12 * 3600);
/// Maximum number of concurrent logins per client. A new login evicts the oldest.
pub(crate) const SESSIONS_PER_CLIENT: usize = 256;
/// Number of transactions on one page of a list.
pub(crate) const PAGE_ROWS: u32 = 50;
/// Number of transactions in each list of the overview.
pub(crate) const OVERVIEW_ROWS: u32 = 8;
/// Maximum number of distinct pages with live updates. Further pages are not updated until a slot
/// is free.
pub(crate) const LIVE_PAGES: usize = 256;
/// How long a page counts as being viewed after a browser has requested an update.
pub(crate) const VIEWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Minimum time for which all viewers of a page share the same update.
pub(crate) const MIN_SHARE_TIME: Duration = Duration::from_secs(1);
/// Live updates use at most 1/N of a core in total, where N is this value. Beyond that, they become
/// less frequent.
pub(crate) const LIVE_SHARE: u32 = 200;

/// For how long, and of how many forms, the outcome is shown again instead of repeating the form.
pub(crate) const SUBMISSIONS_KEPT: (Duration, usize) = (Duration::from_secs(600), 1_000);
