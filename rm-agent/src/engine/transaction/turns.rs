//! Lets a local transaction wait for its turn at a row before it locks that row.
//!
//! A writer that locks first blocks the row's undecided owner, and must fail if that rolls back. So
//! UPDATE, DELETE, upserts and `FOR UPDATE` take turns for the keys that their text gives. A turn lasts
//! until the global decision if the row was changed, and otherwise until the local transaction ends.

use std::{
    collections::{BTreeSet, HashMap, VecDeque},
    sync::Arc,
    time::{Duration, Instant},
};

use accede_proto::{
    Xid,
    v1::{LocalLocks, TakeTurn},
};

use tokio::time::{sleep, timeout};

use super::{AtConnection, statement::Statement};
use crate::{
    at::{
        access::{Access, Locking, Names, Syntax},
        lock_key::{named_keys, primary_key},
        named::keys::{Keys, Parameter},
        postgres::timeouts::{Timeouts, is_local_setting},
        table::Table,
        undo::Changes,
    },
    clock,
    context::Kind,
    engine::{dialect::Dialect, pool::AtPool, reads::Basis},
    limits,
    registrar::{
        Refused,
        turns::{Granted, Turns},
    },
};

/// A statement that is about to run.
pub(crate) struct Upcoming<'a> {
    pub(crate) xid: Option<Xid>,
    pub(crate) access: &'a Access,
    /// The keys of the rows that it locks, if they are known.
    pub(crate) keys: Option<&'a Keys>,
    /// The transaction has written a child of one of these rows, for which InnoDB has locked it.
    pub(crate) has_child: bool,
    pub(crate) wait_limit: Duration,
    /// The local transaction's session in the database, once it has one.
    pub(crate) backend: Option<i64>,
}

/// A command on a savepoint.
#[derive(Clone, Copy, Debug)]
pub enum Savepoint {
    /// SAVEPOINT.
    Set,
    /// RELEASE.
    Release,
    /// ROLLBACK TO.
    RollBackTo,
}

/// A row that the local transaction has named.
#[derive(Debug)]
struct Row {
    table: String,
    key: Vec<u8>,
    is_exact: bool,
    ticket: Option<u64>,
    is_changed: bool,
    /// It was named by `FOR UPDATE`.
    is_read: bool,
}

/// The turns of one local transaction. Dropping it gives back those that it has not kept.
#[derive(Debug, Default)]
pub(crate) struct LocalTurns {
    turns: Option<Arc<Turns>>,
    rows: Vec<Row>,
    /// The requests that follow the awaited one, each with its position in `rows`.
    unsent: VecDeque<(usize, TakeTurn)>,
    awaited: Option<(u64, Granted)>,
    /// The index by which it first locked rows of each table, or `None` once it has locked unknown ones.
    indexes: HashMap<String, Option<Arc<str>>>,
    locks: LocalLocks,
    /// The tables into which it has inserted, and where it may thus have locked the row of another's turn.
    insert_tables: BTreeSet<String>,
    /// For each open savepoint, how many `rows` it had named before.
    savepoints: Vec<usize>,
    /// The tables and keys of the first rows that it has inserted without a turn.
    inserted: Vec<(String, Vec<u8>)>,
    /// Where the rows of the last statement begin in `rows`, if that is an upsert.
    upserted: Option<usize>,
    /// Those that the local transaction has set.
    pub(crate) timeouts: Timeouts,
}

impl Drop for LocalTurns {
    fn drop(&mut self) {
        if let Some(turns) = &self.turns {
            let tickets = self.rows.iter().filter_map(|row| row.ticket);
            tickets.for_each(|ticket| turns.give_back(ticket));
        }
    }
}

/// The name under which the coordinator knows a statement's table.
fn table_of(access: &Access) -> Option<String> {
    Some(access.table.as_ref()?.name.to_lowercase())
}

impl<DB: Dialect> AtPool<DB> {
    /// Reads a statement's text. One with its values in it seldom comes again, so it is not cached.
    pub(crate) fn access(&self, sql: &str, is_prepared: bool) -> Arc<Access> {
        let is_cached = is_prepared && sql.len() <= limits::MAX_REMEMBERED_SQL_BYTES;
        if let Some(known) = is_cached.then(|| self.accesses().peek(sql)).flatten() {
            return known;
        }
        let access = Arc::new(Access::of(sql, DB::SYNTAX));
        if is_cached {
            (self.accesses()).insert(sql.into(), Arc::clone(&access), clock::now());
        }
        access
    }

    /// When a table that the statement names was last undone, as far as this process's turns show.
    pub(crate) fn last_undo(&self, access: &Access) -> Option<Instant> {
        let tables = access.reads.read().chain(access.reads.written());
        self.registrar()
            .turns()?
            .last_rollback(self.resource(), tables)
    }

    /// Precedes a statement, so that it gets a new snapshot if one of its tables has been undone.
    pub(crate) fn note_undos(&self, xid: Option<Xid>, basis: &mut Basis, access: &Access) {
        if let Some(undone) = self.last_undo(access) {
            self.first_reads().note_undo(xid, basis, undone);
        }
    }

    /// Whether a statement's keys are worth computing. An ordinary write needs none in a table in which
    /// nobody has a turn.
    pub(crate) fn wants_keys(&self, xid: Option<Xid>, access: &Access) -> bool {
        let is_in_use = || {
            let both = self.registrar().turns().zip(table_of(access));
            both.is_some_and(|(turns, table)| turns.is_in_use(self.resource(), &table))
        };
        access.may_name_rows() && (xid.is_some() || is_in_use())
    }
}

impl LocalTurns {
    /// Precedes each statement. Returns whether it must [`wait`](Self::wait).
    pub(crate) fn request<DB: Dialect>(
        &mut self,
        pool: &AtPool<DB>,
        statement: &Upcoming<'_>,
    ) -> bool {
        self.stop_waiting();
        let (access, held) = (statement.access, self.locks);
        // Even a read may take a lock, such as an advisory one.
        self.locks = held.max(LocalLocks::Known);
        self.upserted = (access.locking == Locking::Upsert).then_some(self.rows.len());
        if access.locking == Locking::NoExistingRows {
            if access.reads.written().next().is_some() {
                self.insert_tables.extend(table_of(access));
            }
            return false;
        }
        let fits = |keys: &&Keys| self.rows.len() + keys.rows.len() <= limits::MAX_TURNS;
        let (keys, table) = (statement.keys.filter(fits), table_of(access));
        if keys.is_none() || !access.is_simple {
            self.locks = LocalLocks::Unknown;
        }
        let (Some(table), Some(turns)) = (table, pool.registrar().turns()) else {
            return false;
        };
        if access.locks_what_it_reads {
            let joined = access.reads.read().map(str::to_lowercase);
            let joined = joined.filter(|name| *name != table);
            self.indexes.extend(joined.map(|name| (name, None)));
        }
        let Some(keys) = keys else {
            self.indexes.insert(table, None);
            return false;
        };
        // Under another key or condition, it may already have locked the row that the holder waits for.
        let index = Some(Arc::clone(&keys.index));
        let first_index = self.indexes.entry(table.clone()).or_insert(index.clone());
        let wait_limit = self.timeouts.cap(statement.wait_limit);
        let wait_limit_ms = if *first_index == index && !statement.has_child {
            u32::try_from(wait_limit.as_millis()).unwrap_or(u32::MAX)
        } else {
            0
        };
        let held = if self.insert_tables.contains(&table) {
            LocalLocks::Unknown
        } else {
            held
        };
        let backend = statement.backend.filter(|_| DB::SYNTAX == Syntax::Postgres);
        self.turns = Some(Arc::clone(turns));
        for key in &keys.rows {
            if self.rows.iter().any(|row| row.key == *key) {
                continue;
            }
            let request = TakeTurn {
                xid: statement.xid.map_or(0, Xid::as_u64),
                resource: pool.resource().to_owned(),
                table: table.clone(),
                row: key.clone().into(),
                wait_limit_ms,
                local_locks: held.into(),
                database_session: backend.unwrap_or(0),
                ..TakeTurn::default()
            };
            self.unsent.push_back((self.rows.len(), request));
            self.rows.push(Row {
                table: table.clone(),
                key: key.clone(),
                is_exact: keys.are_exact,
                ticket: None,
                is_changed: false,
                is_read: access.locking == Locking::Read,
            });
        }
        self.send_until_wait();
        self.awaited.is_some()
    }

    /// Follows the [request](Self::request) of a statement that locks more rows than its keys.
    pub(crate) fn note_unknown_rows(&mut self, access: &Access) {
        self.locks = LocalLocks::Unknown;
        self.indexes
            .extend(table_of(access).map(|table| (table, None)));
    }

    /// Turns are taken one after the other, like the database's locks.
    fn send_until_wait(&mut self) {
        self.awaited = None;
        while let Some(turns) = self.turns.as_ref().filter(|_| self.awaited.is_none())
            && let Some((position, mut request)) = self.unsent.pop_front()
        {
            request.local_transaction = self.rows.iter().find_map(|row| row.ticket).unwrap_or(0);
            if let Some((ticket, granted)) = turns.take(request) {
                self.rows[position].ticket = Some(ticket);
                self.awaited = granted.map(|granted| (ticket, granted));
            }
        }
    }

    /// Waits for the requested turns.
    ///
    /// # Errors
    /// If the coordinator refuses one.
    pub(crate) async fn wait(&mut self) -> Result<(), Refused> {
        while let (Some(turns), Some((ticket, granted))) = (&self.turns, &mut self.awaited) {
            let waited = turns.wait(*ticket, granted).await;
            waited.inspect_err(|_| self.stop_waiting())?;
            self.send_until_wait();
        }
        Ok(())
    }

    /// Stops waiting, because the statement has been canceled or must not wait longer.
    pub(crate) fn stop_waiting(&mut self) {
        if let (Some(turns), Some((ticket, _))) = (&self.turns, self.awaited.take()) {
            turns.give_back(ticket);
            let position = self.rows.iter().position(|row| row.ticket == Some(ticket));
            self.rows.truncate(position.unwrap_or(self.rows.len()));
        }
        self.unsent.clear();
    }

    /// Follows a statement without rows on PostgreSQL, where `ON CONFLICT DO NOTHING` locks nothing. Other
    /// statements keep their turns, because an INSERT often follows them.
    pub(crate) fn note_no_rows(&mut self) {
        if let (Some(first), None) = (self.upserted.take(), &self.awaited) {
            self.give_back_from(first);
        }
    }

    /// Follows the nesting of savepoints on PostgreSQL, where a rollback to one releases the later locks.
    /// A command on an outer savepoint counts for the innermost, which only keeps turns longer.
    pub(crate) fn note_savepoint(&mut self, command: Savepoint) {
        match (command, self.savepoints.last()) {
            (Savepoint::Set, _) => self.savepoints.push(self.rows.len()),
            (Savepoint::Release, _) => drop(self.savepoints.pop()),
            (Savepoint::RollBackTo, Some(&first)) => {
                self.stop_waiting();
                self.give_back_from(first);
            }
            (Savepoint::RollBackTo, None) => {}
        }
    }

    fn give_back_from(&mut self, first: usize) {
        for row in self.rows.drain(first.min(self.rows.len())..) {
            if let Some((turns, ticket)) = self.turns.as_ref().zip(row.ticket) {
                turns.give_back(ticket);
            }
        }
    }

    pub(crate) fn has_tickets(&self) -> bool {
        self.rows.iter().any(|row| row.ticket.is_some())
    }

    /// Notes which rows the local transaction is about to commit.
    pub(crate) fn note_changes(&mut self, changes: &Changes) {
        let inserted = changes.rows().into_iter().flat_map(|(table, rows)| {
            let new = rows.into_iter().filter(|row| row.before.is_none());
            let keys = new.filter_map(|row| Some(primary_key(table, row.after.as_ref()?)));
            keys.map(|key| (table.name.to_lowercase(), key))
        });
        let inserted = inserted.filter(|(_, key)| self.rows.iter().all(|row| row.key != *key));
        self.inserted = inserted.take(limits::MAX_TURNS).collect();
        if self.rows.is_empty() {
            return;
        }
        let (keys, tables) = (changed_keys(changes), changes.tables());
        for row in &mut self.rows {
            row.is_changed = if row.is_exact {
                keys.contains(&row.key)
            } else {
                tables.iter().any(|it| it.name.to_lowercase() == row.table)
            };
        }
    }

    /// Follows the commit of a branch, and keeps the turns of its rows.
    ///
    /// A row that it has only locked before those may guard them. If the next writer locked that row and
    /// then waited for one of the others, the owner could not return. So its turn lasts a little longer.
    pub(crate) fn keep<DB: Dialect>(&mut self, pool: &AtPool<DB>, xid: Xid) {
        if let Some(turns) = pool.registrar().turns() {
            turns.note_inserted(xid, pool.resource(), &self.inserted);
        }
        let (Some(turns), Some(last)) = (
            &self.turns,
            self.rows.iter().rposition(|row| row.is_changed),
        ) else {
            return;
        };
        for row in &mut self.rows[..=last] {
            match row.ticket.take_if(|_| row.is_changed || row.is_read) {
                Some(ticket) if row.is_changed => turns.keep(ticket),
                Some(ticket) => {
                    let turns = Arc::clone(turns);
                    tokio::spawn(async move {
                        sleep(limits::GUARD_TURN).await;
                        turns.give_back(ticket);
                    });
                }
                None => {}
            }
        }
    }
}

/// The primary keys and all unique values of the changed rows.
pub(crate) fn changed_keys(changes: &Changes) -> BTreeSet<Vec<u8>> {
    let mut keys = BTreeSet::new();
    for (table, rows) in changes.rows() {
        let images = rows.iter().flat_map(|row| [&row.before, &row.after]);
        keys.extend(
            images
                .flatten()
                .flat_map(|it| named_keys(table, it).exclusive),
        );
    }
    keys
}

impl<DB: Dialect> AtConnection<DB> {
    /// Waits for the turns at the rows that a branch's next statement locks. Returns the names through
    /// which that statement may read undecided rows.
    pub(super) async fn take_turns(
        &mut self,
        statement: &Statement<DB>,
        plan: &DB::Plan,
    ) -> Result<Option<Names>, Refused> {
        if !DB::STATEMENTS_WAIT {
            return Ok(None);
        }
        let access = &*(self.pool).access(statement.sql.as_str(), statement.has_arguments());
        let table = DB::table_for_turns(self, plan);
        let (pool, Some(branch)) = (&self.pool, self.branch.as_mut()) else {
            return Ok(None);
        };
        if is_local_setting(statement.sql.as_str()).is_some() {
            branch.turns.timeouts.note(statement.sql.as_str());
        }
        let table = table.filter(|_| pool.wants_keys(branch.xid, access));
        let keys = table.and_then(|table| statement.keys(access, table));
        let shared = &branch.changes.locks().shared;
        let mut referenced = keys.iter().flat_map(|keys| &keys.referenced);
        let upcoming = Upcoming {
            xid: branch.xid,
            access,
            keys: keys.as_ref(),
            has_child: referenced.any(|key| shared.contains(key)),
            wait_limit: branch.wait_limit(),
            backend: branch.backend,
        };
        if branch.turns.request(pool, &upcoming) {
            let wait = Box::pin(branch.turns.wait());
            match branch.kind {
                // This limit is for all waits together, however well the queue moves.
                Kind::Checked(Some(_)) => {
                    timeout(upcoming.wait_limit, wait).await.unwrap_or(Ok(()))?
                }
                _ => wait.await?,
            }
            branch.turns.stop_waiting();
            pool.first_reads().note_wait(branch.xid, &mut branch.basis);
        }
        let basis = &mut branch.basis;
        pool.note_undos(branch.xid, basis, access);
        // Locks and undo records do not cover the rows of a subquery.
        basis.is_reading = match access.locking {
            Locking::Read => !access.locks_what_it_reads,
            _ => access.has_returning && !access.is_simple,
        };
        basis.reads |= basis.is_reading;
        basis.returns |= basis.is_reading;
        // A locking read returns only decided rows.
        let is_decided = access.locks_what_it_reads && keys.is_some();
        let names = if is_decided {
            &access.calls
        } else {
            &access.reads
        };
        Ok(Some(names.clone()))
    }
}

impl<DB: Dialect> Statement<DB> {
    /// The keys by which the statement names the rows that it locks in `table`.
    pub(crate) fn keys(&self, access: &Access, table: &Table) -> Option<Keys> {
        let parameters = || -> Vec<Parameter> {
            if self.has_arguments() {
                DB::parameters(self.arguments())
            } else {
                Vec::new()
            }
        };
        access.keys(self.sql.as_str(), table, parameters)
    }
}
