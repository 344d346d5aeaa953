//! Formats the output of `accede lock list`.

use accede_explain::waits;
use accede_proto::v1::{
    ColumnDelta, DatabaseWait, DatabaseWaits, ListRowLocksResponse, RowLockHolder, RowLockMode,
    RowLockStatus, RowLockWaiter,
};
use accede_rm_agent::describe_row_lock;
use serde::Serialize;

use super::xid;
use crate::{
    output::{Output, trimmed},
    text,
};

/// Maximum number of holders or waiters that the table lists per row. The rest are only counted.
const MAX_NAMES_LISTED: usize = 3;

/// What `accede lock list --json` prints.
#[derive(Debug, Serialize)]
pub(crate) struct RowLocksView {
    row_locks: Vec<RowLockView>,
    more: bool,
    /// The waits for anything but a row lock.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    other_waits: Vec<WaitView>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    more_waits: bool,
}

#[derive(Debug, Serialize)]
struct WaitView {
    resource: String,
    waiter: String,
    waits_for: String,
    behind: String,
    waiting_for_ms: u64,
}

impl From<DatabaseWait> for WaitView {
    fn from(wait: DatabaseWait) -> Self {
        let (behind, waiter) = (waits::blocker(&wait), wait.waiter.unwrap_or_default());
        Self {
            resource: wait.resource,
            waiter: waits::session(&waiter),
            waits_for: waiter.lock,
            behind,
            waiting_for_ms: waiter.waiting_for_ms,
        }
    }
}

#[derive(Debug, Serialize)]
struct RowLockView {
    resource: String,
    row: String,
    key: String,
    holders: Vec<HolderView>,
    waiting: Vec<WaiterView>,
    /// Some of the other waits are for a turn at this row.
    #[serde(skip)]
    has_queue: bool,
}

#[derive(Debug, Serialize)]
struct HolderView {
    xid: String,
    #[serde(flatten)]
    mode: ModeView,
}

#[derive(Debug, Serialize)]
struct ModeView {
    mode: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    columns: Vec<ColumnView>,
}

#[derive(Debug, Serialize)]
struct ColumnView {
    column: String,
    delta: i64,
    value: i64,
    lower: Option<i64>,
    upper: Option<i64>,
}

#[derive(Debug, Serialize)]
struct WaiterView {
    xid: String,
    waiting_for_ms: u64,
    gives_up_in_ms: u64,
    holds_local_locks: bool,
    #[serde(flatten)]
    mode: ModeView,
}

impl ModeView {
    fn new(mode: RowLockMode, columns: Vec<ColumnDelta>) -> Self {
        let mode = match mode {
            RowLockMode::Exclusive | RowLockMode::Unspecified => "exclusive",
            RowLockMode::Shared => "shared",
            RowLockMode::Escrow => "escrow",
        };
        let columns = columns.into_iter().map(|change| ColumnView {
            column: change.column,
            delta: change.delta,
            value: change.value,
            lower: change.lower,
            upper: change.upper,
        });
        Self {
            mode,
            columns: columns.collect(),
        }
    }

    /// Returns the lock mode in parentheses, with any escrow amounts, for display after an XID.
    /// Returns an empty string for the usual, exclusive mode.
    fn note(&self) -> String {
        let columns = self.columns.iter();
        let columns = columns.map(|change| format!(" {} {:+}", change.column, change.delta));
        match self.mode {
            "exclusive" => String::new(),
            mode => format!(" ({mode}{})", columns.collect::<Vec<_>>().join(",")),
        }
    }
}

impl From<RowLockHolder> for HolderView {
    fn from(holder: RowLockHolder) -> Self {
        Self {
            xid: xid(holder.xid),
            mode: ModeView::new(holder.mode(), holder.columns),
        }
    }
}

impl From<RowLockWaiter> for WaiterView {
    fn from(waiter: RowLockWaiter) -> Self {
        Self {
            xid: super::waiter(waiter.xid),
            waiting_for_ms: waiter.waiting_for_ms,
            gives_up_in_ms: waiter.gives_up_in_ms,
            holds_local_locks: waiter.holds_local_locks,
            mode: ModeView::new(waiter.mode(), waiter.columns),
        }
    }
}

impl RowLockView {
    fn new(row: RowLockStatus, others: &DatabaseWaits) -> Self {
        Self {
            has_queue: (others.waits.iter())
                .any(|wait| wait.resource == row.resource && wait.row == row.key),
            resource: row.resource,
            row: describe_row_lock(&row.key),
            key: hex::encode(&row.key),
            holders: row.holders.into_iter().map(HolderView::from).collect(),
            waiting: row.waiting.into_iter().map(WaiterView::from).collect(),
        }
    }
}

impl RowLocksView {
    pub(crate) fn new(list: ListRowLocksResponse, mut others: DatabaseWaits) -> Self {
        waits::name_rows(&mut others, describe_row_lock);
        Self {
            row_locks: (list.row_locks.into_iter())
                .map(|row| RowLockView::new(row, &others))
                .collect(),
            more: list.more,
            other_waits: others.waits.into_iter().map(WaitView::from).collect(),
            more_waits: others.more > 0,
        }
    }

    pub(crate) fn to_text(&self, output: Output) -> String {
        match (&self.row_locks[..], &self.other_waits[..]) {
            (_, []) => self.row_locks_table(output),
            ([], _) => self.waits_table(output),
            _ => format!(
                "{}\n\n{}",
                self.row_locks_table(output),
                self.waits_table(output)
            ),
        }
    }

    fn waits_table(&self, output: Output) -> String {
        let mut table = output.table(&["resource", "waiter", "waits for", "behind", "waiting"]);
        for wait in &self.other_waits {
            let since = text::duration(wait.waiting_for_ms);
            table.add_row(
                [
                    &wait.resource,
                    &wait.waiter,
                    &wait.waits_for,
                    &wait.behind,
                    &since,
                ]
                .map(String::as_str),
            );
        }
        let more = if self.more_waits {
            "\n\nMore requests are waiting. These are the longest waits."
        } else {
            ""
        };
        trimmed(&table) + more
    }

    fn row_locks_table(&self, output: Output) -> String {
        if self.row_locks.is_empty() {
            return "No row lock matches.".to_owned();
        }
        let mut table = output.table(&["resource", "row", "held by", "waiting, in this order"]);
        for row in &self.row_locks {
            table.add_row([
                row.resource.as_str(),
                &row.row,
                &holders(&row.holders),
                &waiting(row),
            ]);
        }
        let mut text = trimmed(&table);
        if self.more {
            text.push_str(
                "\n\nMore row locks match: raise --limit, or narrow with --resource, --xid and \
                 --waited-for.",
            );
        }
        text
    }
}

fn holders(holders: &[HolderView]) -> String {
    if holders.is_empty() {
        return "–".to_owned();
    }
    let named = holders.iter();
    abbreviate(named.map(|holder| format!("{}{}", holder.xid, holder.mode.note())))
}

fn waiting(row: &RowLockView) -> String {
    if row.waiting.is_empty() && row.has_queue {
        return "listed below".to_owned();
    }
    abbreviate(row.waiting.iter().map(|waiter| {
        let WaiterView { xid, mode, .. } = waiter;
        let since = text::duration(waiter.waiting_for_ms);
        format!("{xid}{} for {since}", mode.note())
    }))
}

fn abbreviate(mut all: impl ExactSizeIterator<Item = String>) -> String {
    let mut named: Vec<String> = all.by_ref().take(MAX_NAMES_LISTED).collect();
    if all.len() > 0 {
        named.push(format!("{} more", all.len()));
    }
    named.join(", ")
}
