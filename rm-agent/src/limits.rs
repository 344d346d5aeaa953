//! Every default timeout and limit for database work, with its unit and rationale.

use std::{ops::RangeInclusive, time::Duration};

/// Maximum length of an SQL text that is analyzed, in bytes.
pub const MAX_SQL_BYTES: usize = accede_at::limits::MAX_SQL_BYTES;

/// Maximum number of words, values and symbols in such a text.
pub const MAX_SQL_TOKENS: usize = accede_at::limits::MAX_SQL_TOKENS;

/// Maximum length of an SQL text whose analysis is kept in the statement cache, in bytes.
pub const MAX_REMEMBERED_SQL_BYTES: usize = 256 * 1024;

/// Maximum number of parts of one expression.
pub const MAX_EXPRESSION: usize = accede_at::limits::MAX_EXPRESSION;

/// Maximum length of an SQL text in an XA transaction, in bytes. The text is only tokenized, but
/// the tokens are kept in memory.
pub const MAX_XA_SQL_BYTES: usize = 8 * 1024 * 1024;

/// Capacity of a pool's statement cache, in statements. When the cache is full, it is emptied. An
/// application with more distinct texts builds them dynamically, and caching them would not pay
/// off.
pub const MAX_REMEMBERED_STATEMENTS: usize = 2_000;

/// Capacity of a pool's stale-read tracking: the number of recent global transactions whose first
/// read it records, in order to fail a later write that may build on an undone value. It holds up
/// to twice as many.
pub const MAX_REMEMBERED_READERS: usize = 50_000;

/// From how many remembered readers on the coordinator is asked which of them have ended.
pub(crate) const READERS_BEFORE_ASKING: usize = 500;

/// Capacity of a pool's metadata cache, in tables. When the cache is full, it is emptied.
pub const MAX_REMEMBERED_TABLES: usize = 2_000;

/// Capacity of a pool's cache of function volatility, in function names. When the cache is full, it
/// is emptied.
pub const MAX_REMEMBERED_FUNCTIONS: usize = 2_000;

/// Maximum number of combinations of search path and role, which branches can set, for which a pool
/// keeps a statement cache. When the limit is reached, the caches are emptied.
pub const MAX_REMEMBERED_NAMES: usize = 200;

/// Maximum age of a table's cached metadata. New triggers, unique indexes and foreign keys are
/// detected within this time, and changed columns immediately. On MariaDB and MySQL, each branch
/// checks all of these before it commits.
pub const METADATA_RECHECK: Duration = Duration::from_secs(5);

/// How long the agent holds the metadata lock of a busy table on MariaDB and MySQL, during which its
/// branches need not read its definition. DDL may wait this long, and reading takes a millisecond.
pub(crate) const PINNED_FOR: Duration = Duration::from_millis(50);

/// How many branches in quick succession make a table busy. Fewer would not pay for the lock.
pub(crate) const PIN_AFTER: u32 = 16;

/// How many of the latest undone branches are searched for the row with which a write has just collided.
/// Far fewer end in that time, and the search stays cheap however many records are kept.
pub(crate) const RECENT_UNDOS: u32 = 1_000;

/// How long the proxy on MySQL reuses a count of the undos for transactions without an XID. An old
/// count is safe, but can cost a retry if such a transaction joins a global one.
pub(crate) const UNDO_COUNT_KEPT: Duration = Duration::from_millis(100);

/// The most rows for which a local transaction takes turns. A batch would crawl with more.
pub(crate) const MAX_TURNS: usize = 32;

/// How long an undecided branch keeps its turn at a row that it has only locked, before it changed others.
pub(crate) const GUARD_TURN: Duration = Duration::from_secs(2);

/// How long writers keep waiting for their turns while the agent has no coordinator. That covers an
/// election.
pub(crate) const TURN_RECONNECT: Duration = Duration::from_secs(3);

/// How long the coordinator may leave a question unanswered before ordinary writes stop asking it for
/// their turns.
pub(crate) const TURN_SILENCE: Duration = Duration::from_millis(400);

/// How long a row's owner waits for a spare connection before its waiters must give up theirs.
pub(crate) const SPARE_CONNECTION_WAIT: Duration = Duration::from_secs(2);

/// How long a query, or any statement under an XID, waits for the undecided rows that match its search. It
/// then goes on, and the global commit or the next ordinary write waits instead. So a lock outside the
/// database causes no deadlock.
pub const SEARCH_PATIENCE: Duration = Duration::from_secs(1);

/// For how long the writes of ordinary work are checked against the undecided rows that it has read. A
/// connection does not tell when its next request begins, so this should not be much longer than one takes.
pub const DOUBTS_KEPT: Duration = Duration::from_secs(10);

/// How often a statement that cannot be repeated waits for further writers before it runs.
pub(crate) const SEARCH_ROUNDS: usize = 3;

/// The length up to which a statement in a held session is analyzed, which bounds the memory for its
/// tokens. A longer one may search and change any row.
pub(crate) const MAX_DESCRIBED_BYTES: usize = 4 << 20;

/// How many queries that have not waited an XA connection remembers for its next writes, and for how long.
pub(crate) const XA_STALE_READS: (usize, Duration) = (64, Duration::from_secs(10));

/// How long an agent tries to report the rows of a prepared XA branch.
pub(crate) const XA_REPORT_PATIENCE: Duration = Duration::from_secs(600);

/// How often a query runs while rollbacks keep changing its result.
pub(crate) const SEARCH_ATTEMPTS: usize = 10;

/// How long a search waits for the catalog or a probe. It then waits for more writers instead.
pub(crate) const SEARCH_LOOKUP: Duration = Duration::from_secs(2);

/// How long it waits for the coordinator's list of writers, before it reads the undo records instead.
pub(crate) const WRITERS_PATIENCE: Duration = Duration::from_millis(500);

/// How often it asks whether hidden rows became visible before a snapshot, while the answers take too long to tell.
pub(crate) const DATING_ATTEMPTS: usize = 3;

/// How much later than the time in its record an undo is assumed to have committed. This counts only
/// while the coordinator cannot tell.
pub(crate) const UNDO_COMMIT_SLACK: Duration = Duration::from_secs(1);

/// A transaction that has written more rows of a table counts as matching each search of it.
pub const MAX_COMPARED_ROWS: usize = 20_000;

/// How many searches of a client's pipeline keep their values. Further runs of a statement match any row.
pub(crate) const MAX_UNREVIEWED: usize = 1_000;

/// How many probes of one pool run at a time. They share their connections with phase two.
pub(crate) const MAX_PROBES: usize = 4;

/// How many versions of rows one probe holds. The largest writers beyond that count as matching.
pub(crate) const MAX_PROBED_ROWS: usize = 2_000;

/// How many of a probe's joined tables may have undecided rows. Each doubles the number of its queries.
pub(crate) const MAX_UNDECIDED_JOINS: usize = 2;

/// How many bytes of undo records a pool keeps for searches. It holds up to twice as many.
pub(crate) const KEPT_RECORD_BYTES: usize = 4 << 20;

/// How long a statement through the proxy waits for its table's definition, in order to take a turn.
pub(crate) const TABLE_LOOKUP: Duration = Duration::from_secs(3);

/// How long the proxy remembers that a name belongs to no single table.
pub(crate) const UNCLEAR_TABLE_KEPT: Duration = Duration::from_secs(60);

/// For how many kinds of statements a transaction remembers what they have read. Further ones count as
/// reading every table.
pub(crate) const MAX_SOURCES: usize = 256;

/// How long a table counts as contended: ordinary writes lock their rows in advance after a branch has
/// written it, and all writers await their turns after a collision. It exceeds the life of nearly all
/// branches.
pub(crate) const CONTENDED_FOR: Duration = Duration::from_secs(10);

/// How long an ordinary write that holds locks waits for a rollback that may not need them. An undo
/// that nothing blocks takes milliseconds.
pub(crate) const UNDO_GRACE: Duration = Duration::from_secs(1);

/// How long the coordinator must be unreachable before ordinary writes in a full pool stop waiting for
/// it. A cluster elects its next leader sooner.
pub(crate) const ELECTION_PATIENCE: Duration = Duration::from_secs(3);

/// The most rows of an ordinary write whose given keys the database converts to lock keys. The query
/// has a SELECT for each.
pub(crate) const MAX_NAMED_ROWS: usize = 1_000;

/// On MariaDB and MySQL, the most rows of an ordinary UPDATE or DELETE whose keys are compared with the
/// undecided ones. A larger write waits for all undecided writers of its table.
pub(crate) const MAX_ORDINARY_ROWS: usize = 100_000;

/// With more open undo records than this, an ordinary write asks the coordinator about its rows, which
/// then takes less time than reading the records.
pub(crate) const CROWD: usize = 250;

/// The same for the proxy on PostgreSQL, which can otherwise check a write within its commit.
pub(crate) const SHORTCUT_CROWD: usize = 2_000;

/// How long it waits for that answer before it reads the records after all.
pub(crate) const CROWD_PATIENCE: Duration = Duration::from_millis(200);

/// How many ordinary writes there are at least between two counts of the open undo records on PostgreSQL.
pub(crate) const CROWD_COUNT_WRITES: u32 = 16;

/// How long a count of the open undo records is relied on. That affects only the speed.
pub(crate) const CROWD_COUNT_KEPT: Duration = Duration::from_secs(2);

/// Maximum number of a table's undecided rows that SKIP LOCKED passes over. The statement lists
/// their keys, and must fit into the 16 MiB that MariaDB accepts by default.
pub(crate) const MAX_SKIPPED_ROWS: usize = 50_000;

/// How many of PostgreSQL's latest transaction ids are searched for the savepoints of running
/// transactions, before a statement with SKIP LOCKED. The search takes about a millisecond.
pub(crate) const RECENT_TRANSACTION_IDS: i64 = 2_000;

/// How many transaction ids PostgreSQL is assumed to assign at most between that search and the
/// statement. A row with a higher id is a frozen one from before the ids wrapped around.
pub(crate) const FUTURE_TRANSACTION_IDS: i64 = 100_000;

/// Maximum number of rows that one branch can change or lock.
pub const MAX_ROWS_PER_BRANCH: usize = accede_at::limits::MAX_ROWS_PER_BRANCH;

/// Maximum number of row locks of one branch.
pub const MAX_ROW_LOCKS: usize = accede_at::limits::MAX_ROW_LOCKS;

/// Maximum length of a key value that is stored verbatim in a row lock, in bytes.
pub const MAX_LOCK_VALUE_BYTES: usize = accede_at::limits::MAX_LOCK_VALUE_BYTES;

/// Largest undo record of one branch, in bytes.
pub const MAX_UNDO_BYTES: usize = accede_at::limits::MAX_UNDO_BYTES;

/// Maximum size of an action's arguments as JSON, in bytes. This is the coordinator's limit for a
/// branch.
pub const MAX_PAYLOAD_BYTES: usize = 64 * 1024;

/// Maximum size of a saga step's result as JSON, in bytes. This is the coordinator's limit.
pub const MAX_STEP_RESULT_BYTES: usize = 16 * 1024;

/// Maximum number of columns of a table that branches change.
pub const MAX_COLUMNS: usize = accede_at::limits::MAX_COLUMNS;

/// How long a branch waits for a lock, in the database itself (`lock_timeout`) or at the coordinator.
/// The time starts again while the database's queue moves.
pub const LOCK_WAIT: Duration = Duration::from_secs(10);

/// How much shorter than the branch's limit its lock wait at the coordinator is, so that
/// the response arrives before the branch gives up.
pub const LOCK_WAIT_MARGIN: Duration = Duration::from_millis(500);

/// How long the proxy takes the usual way after a shortcut has failed. Each failure puts an error into
/// the database's log, or a withdrawn branch into the coordinator's.
pub(crate) const SHORTCUT_PAUSE: Duration = Duration::from_secs(10);

/// How many such pauses the proxy tells apart.
pub(crate) const SHORTCUT_PAUSES: u64 = 16_384;

/// How many keys the database compares with each undecided one, to commit an ordinary write at once.
pub(crate) const SHORTCUT_KEYS: usize = 64;

/// How many bytes of SQL the proxy searches for table names, to commit an ordinary write at once.
pub(crate) const SHORTCUT_TEXT_BYTES: usize = 16 << 10;

/// How long after its registration a branch may commit locally, if its transaction lasts longer. A
/// commit that is delayed beyond this has no effect, because the marker that would block it is not
/// kept forever.
pub const COMMIT_WITHIN: Duration = Duration::from_secs(10 * 60);

/// Shortest `lock_timeout` that is set, because 0 would mean no limit.
pub const MIN_LOCK_TIMEOUT: Duration = Duration::from_millis(10);

/// How many times one INSERT … ON DUPLICATE KEY UPDATE on MariaDB can hit the same row. Counting
/// each hit costs one more statement. Statements with RETURNING have no such limit.
pub const MAX_MEETINGS: usize = 64;

/// Smallest undo record that is compressed, in bytes.
pub const COMPRESS_UNDO_FROM: usize = accede_at::limits::COMPRESS_UNDO_FROM;

/// How long a statement of a branch runs, or its transaction waits for a pooled connection, before
/// the agent checks whether it is blocked and reports that to the coordinator. Nearly all
/// statements have ended by then.
pub const BLOCKED_AFTER: Duration = Duration::from_millis(100);

/// How often the agent checks again whether a statement, or a wait for a connection, is blocked,
/// and reports that to the coordinator. The coordinator does not store the reports, so a lock
/// request that starts waiting for this transaction later is refused at the next report.
pub const BLOCKED_AGAIN: Duration = Duration::from_millis(100);

/// How often the agent reports that a transaction is blocked if it already has a branch, and so may own
/// the row that the others are waiting for.
pub(crate) const OWNER_BLOCKED_AGAIN: Duration = Duration::from_millis(10);

/// Timeout of the query that checks whether a statement is waiting for a lock. The query occupies a
/// phase-two connection. If it times out, the statement counts as waiting.
pub const BLOCKED_QUESTION: Duration = Duration::from_millis(50);

/// How often the proxy reports who blocks whom while a statement of a held session is slow. It
/// takes up to three reports to prove a deadlock across databases.
pub const HELD_WAITS_AGAIN: Duration = Duration::from_millis(200);

/// How often the proxy looks for plain sessions that wait for a held branch, and how old the branch
/// must be. Nearly all branches have ended by then.
pub const PLAIN_WAITS_AGAIN: Duration = Duration::from_secs(1);

/// Timeout of the queries that find who blocks whom, which occupy a phase-two connection.
pub const WAITS_QUESTION: Duration = Duration::from_secs(2);

/// Maximum number of sessions in a report of who blocks whom, which keeps it below 2 MiB.
pub const REPORTED_SESSIONS: usize = 4_096;

/// Maximum number of blockers in that report. The waiters get equal shares.
pub const REPORTED_BLOCKERS: usize = 32_768;

/// Minimum number of attempts that `AtPool::run` and single statements make if a local transaction
/// fails with a transient error. They keep retrying for as long as the transaction may wait for
/// locks.
pub const LOCAL_ATTEMPTS: u32 = 8;

/// Delay before the first retry of a local transaction. It doubles with each further retry.
pub const LOCAL_BACKOFF: Duration = Duration::from_millis(10);

/// Maximum delay between retries of a local transaction.
pub const LOCAL_BACKOFF_CAP: Duration = Duration::from_millis(500);

/// Default number of connections in a pool for the application's work.
pub const POOL_CONNECTIONS: u32 = 10;

/// How long `begin` waits for a free connection.
pub const POOL_ACQUIRE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long `begin` may spend diagnosing why it got no connection, and how long startup may spend
/// checking whether a pooler shares sessions among connections.
pub const CONNECT_PROBE: Duration = Duration::from_secs(2);

/// A pooled connection that was idle for longer than this is tested before it is used. A busy pool
/// skips the test and saves a round trip for each transaction.
pub const POOL_TEST_AFTER: Duration = Duration::from_secs(1);

/// Maximum number of consecutive transactions that reuse a cached connection before it returns to
/// the sqlx pool. The pool tests it and hands it to the next waiting task. The agent then queries
/// the session's prepared statements, which costs the database as much as one or two statements.
pub const LOANS: u32 = 64;

/// Idle timeout of the connection cache: how long a connection is kept ready for the next
/// transaction before it returns to its pool.
pub const AT_HAND: Duration = Duration::from_millis(50);

/// Duration of a connection reservation. When a transaction that already has a branch had to wait
/// for a connection, one connection of the pool is reserved for such transactions for this long.
/// Otherwise, transactions that wait for its row locks could occupy all connections.
pub const PLACE_KEPT: Duration = Duration::from_secs(10);

/// While a connection is reserved for transactions that already have a branch (see `PLACE_KEPT`),
/// how often another waiting transaction checks whether any connection was released. If none was,
/// the reserved connection becomes available to all transactions.
pub const PLACE_LOOK: Duration = Duration::from_millis(500);

/// Timeout for connecting to a database, or for checking it at startup.
pub const START_CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Number of connections in the separate pool that finishes branches. In the application's pool, a
/// rollback could wait for a connection that is used by a branch which itself waits for that
/// rollback.
pub const PHASE_TWO_CONNECTIONS: u32 = 8;

/// Number of connections in the separate pool for saga steps. In the application's pool, branches
/// could hold all connections while they wait for a row that only the step's transaction releases.
/// The phase-two pool is not used either, because a step can take a long time.
pub const STEP_CONNECTIONS: u32 = 8;

/// `lock_timeout` of phase two. It is short because the order is retried, and because a waiting
/// rollback occupies one of only a few connections.
pub const PHASE_TWO_LOCK_TIMEOUT: Duration = Duration::from_secs(2);

/// How long an undo that holds a row waits for another lock in its first attempts. It is far below
/// PostgreSQL's `deadlock_timeout`, and MariaDB rounds it down to no wait at all.
pub(crate) const UNDO_BRIEF_WAIT: Duration = Duration::from_millis(20);

/// How many attempts of an undo wait that briefly. After them, every second one doubles the wait.
pub(crate) const UNDO_BRIEF_ATTEMPTS: u32 = 8;

/// How many times an undo tries to lock its rows before the coordinator has to repeat the order.
pub(crate) const UNDO_LOCK_ATTEMPTS: u32 = 22;

/// Into how many groups an undo divides the rows of a failed statement, to find the busy one.
pub(crate) const UNDO_SUSPECT_GROUPS: usize = 8;

/// The pause between two lookups of the session that blocks an undo. It is random, so that several
/// undos do not keep InnoDB's list of waits frozen, and so short that the coordinator keeps showing
/// the wait.
pub(crate) const UNDO_LOOKUP_PAUSE: RangeInclusive<Duration> =
    Duration::from_millis(200)..=Duration::from_secs(1);

/// `statement_timeout` of phase two, for databases that hang.
pub const PHASE_TWO_STATEMENT_TIMEOUT: Duration = Duration::from_secs(30);

/// How long the agent waits for the response to a statement on its own tables before it closes the
/// connection. The database ends the statement sooner, so this is for a connection that has gone silent.
pub(crate) const DATABASE_SILENCE: Duration = Duration::from_secs(35);

/// From how long on a commit may have had its wait for the synchronous standby canceled. An operator
/// or a watchdog takes longer to react.
pub(crate) const SLOW_COMMIT: Duration = Duration::from_secs(1);

/// The same for a branch on MariaDB, where a driver's query timeout of one second also ends the wait,
/// even that of another client in the same group commit.
pub(crate) const SLOW_MARIADB_COMMIT: Duration = Duration::from_millis(50);

/// How many further commits may try to confirm such a commit, if they are slow too.
pub(crate) const STANDBY_CONFIRMATIONS: u32 = 3;

/// How long the agent relies on having seen that a server has no synchronous standby.
pub(crate) const NO_STANDBY_KEPT: Duration = Duration::from_secs(1);

/// How long an XA branch is kept open to wait for an order before it is prepared. Most transactions
/// take less time from their first branch to their end, and holding the connection for this long
/// barely affects other work.
pub const XA_KEPT_OPEN: Duration = Duration::from_secs(2);

/// How often the agent checks whether an XA branch has been open for too long, or whether another
/// task waits for its connection.
pub const XA_OPEN_LOOK: Duration = Duration::from_millis(50);

/// Percentage of a pool's connections on which XA branches can be kept open.
pub const XA_OPEN_PERCENT: usize = 75;

/// How long an order waits for its XA branch while the agent is still processing the response to
/// the branch's registration.
pub const XA_CLAIM_WAIT: Duration = Duration::from_secs(5);

/// For how many held branches of a database the agent remembers how they ended. That answers an
/// order that is repeated because its response was lost, which takes about as long as a reconnect.
pub const HELD_ENDS_KEPT: usize = 4096;

/// How long after it was sent a one-phase commit can still take effect in the database. The row
/// that prevents a branch from committing late is kept for much longer.
pub const XA_ONE_PHASE_WITHIN: Duration = Duration::from_secs(60);

/// How many times an order for an XA branch looks for the prepared transaction and, if there is
/// none, tries to prevent a later prepare of the branch. Several attempts are needed if an agent
/// is preparing the branch concurrently.
pub const XA_BAR_ATTEMPTS: u32 = 10;

/// How long each attempt to prevent a later prepare of an XA branch waits for an agent that is
/// preparing the branch right now.
pub const XA_BAR_LOCK_TIMEOUT: Duration = Duration::from_millis(200);

/// Delay before the commit or rollback of an XA branch on MariaDB checks again for a prepared
/// transaction that another session may still hold.
pub const XA_LOOK_AGAIN: Duration = Duration::from_millis(50);

/// How long an agent waits for its turn to probe whether a MariaDB session can detach from an XA
/// transaction that it has prepared. Agents run that probe one at a time.
pub const XA_PROBE_WAIT: Duration = Duration::from_secs(10);

/// How long the connection on which an XA branch was prepared is kept for the branch's order, on a
/// MariaDB server whose sessions cannot detach from prepared transactions. Then it is closed, and
/// any agent can end the branch.
pub const XA_PARKED: Duration = Duration::from_secs(2);
/// How long the agent waits, after closing the MariaDB connection that held a prepared XA branch,
/// before it finishes the branch on another connection.
pub const XA_HAND_OVER: Duration = Duration::from_millis(25);

/// How long a transaction waits for a connection on MariaDB before one that is kept for a prepared
/// branch is closed to make room.
pub const XA_PARKED_YIELD: Duration = Duration::from_millis(50);

/// How long a session with a prepared branch can be idle before MariaDB closes it, in case the
/// agent hangs or its machine is gone.
pub const XA_SESSION_SILENCE: Duration = Duration::from_secs(10);

/// Maximum number of prepared transactions on MariaDB whose age the agent tracks. The database does
/// not record it.
pub const MAX_PREPARED_SEEN: usize = 10_000;

/// The agent warns when more than this percentage of `max_prepared_transactions` is in use.
pub const PREPARED_WARN_PERCENT: u64 = 80;

/// How long phase two waits for one of its own connections before it reports the database as
/// unavailable.
pub const PHASE_TWO_ACQUIRE_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum number of rows that one statement deletes from the undo log, or that the periodic
/// cleanup reads in one batch.
pub const PHASE_TWO_BATCH: usize = 1_000;

/// Maximum number of rows that one undo statement locks or changes.
pub const UNDO_STATEMENT_ROWS: usize = 1_000;

/// Size of the row images, in bytes, at which no more rows are added to an undo statement.
pub const UNDO_STATEMENT_BYTES: usize = 1024 * 1024;

/// Maximum number of rows that PostgreSQL writes in a fixed order in one undo statement. Each row
/// adds a part to the query plan, and with more parts, planning takes longer than writing.
pub const UNDO_STATEMENT_PARTS: usize = 512;

/// How many rows an undo on PostgreSQL reads to show that a column which was added since the branch
/// has not been backfilled. In a table of this size or more, restoring a deleted row is stuck instead.
pub const BACKFILL_PROBE_ROWS: usize = 1_000_000;

/// Maximum number of rows in a batched undo, which rolls back several branches in one local
/// transaction.
pub const TOGETHER_ROWS: usize = 256;

/// Maximum number of rows that one statement of a batched undo locks or writes.
pub const TOGETHER_STATEMENT_ROWS: usize = 64;

/// Largest undo record that is included in a batched undo, in bytes.
pub const TOGETHER_UNDO_BYTES: i32 = 16 * 1024;

/// Lock timeout of a batched undo. The batch skips rows that are locked, but a trigger can need a
/// lock, and so can a unique value that another transaction is writing.
pub const TOGETHER_LOCK_TIMEOUT: Duration = Duration::from_millis(50);

/// Statement timeout of a batched undo. It is short because other rollbacks wait for the batch. A
/// branch that is undone alone has [`PHASE_TWO_STATEMENT_TIMEOUT`].
pub const TOGETHER_STATEMENT_TIMEOUT: Duration = Duration::from_secs(2);

/// How long SQLite itself waits for the database's write lock. This wait cannot be interrupted, so
/// it is short, and branches and rollbacks retry until their own timeout.
pub const BUSY_STEP: Duration = Duration::from_millis(50);

/// Maximum length, in bytes, of the row difference or the repair statement that is reported for a
/// stuck branch.
pub const MAX_REPORT_BYTES: usize = 16 * 1024;

/// How long a dropped transaction's `ROLLBACK` may take before its connection is closed.
pub const DROP_ROLLBACK_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a local transaction on MariaDB or MySQL waits for a canceled statement to end before it
/// continues. It holds its row locks meanwhile, so after this time its connection is closed.
pub const CANCELED_STATEMENT_WAIT: Duration = Duration::from_secs(3);

/// How long a commit on MariaDB or MySQL waits for the rest of a response that has begun. After that
/// its outcome counts as unknown, and the global transaction rolls back.
pub const COMMIT_SILENCE: Duration = Duration::from_secs(15);

const _: () = {
    assert!(LOCK_WAIT.as_millis() > LOCK_WAIT_MARGIN.as_millis());
    assert!(MAX_ROW_LOCKS >= MAX_ROWS_PER_BRANCH);
    assert!(PHASE_TWO_LOCK_TIMEOUT.as_millis() < PHASE_TWO_STATEMENT_TIMEOUT.as_millis());
    assert!(TOGETHER_LOCK_TIMEOUT.as_millis() < PHASE_TWO_LOCK_TIMEOUT.as_millis());
    assert!(TOGETHER_STATEMENT_TIMEOUT.as_millis() < PHASE_TWO_STATEMENT_TIMEOUT.as_millis());
    // The query that checks whether a statement is blocked must end before the next one is due.
    assert!(BLOCKED_QUESTION.as_millis() < BLOCKED_AGAIN.as_millis());
    assert!(XA_PARKED.as_millis() < XA_SESSION_SILENCE.as_millis());
    assert!(BLOCKED_AFTER.as_millis() < LOCK_WAIT.as_millis());
    assert!(BUSY_STEP.as_millis() < BLOCKED_AFTER.as_millis());
    assert!(LOCAL_ATTEMPTS >= 2 && PHASE_TWO_CONNECTIONS >= 1 && STEP_CONNECTIONS >= 1);
};

/// Bytes of messages that a local transaction can buffer to write with its COMMIT. Beyond this,
/// they are written immediately.
pub(crate) const DEFERRED_MESSAGE_BYTES: usize = 8 * 1024;

/// Maximum size of a message's topic, in bytes. Matches the coordinator's limit.
pub(crate) const MAX_TOPIC_BYTES: usize = 128;

/// Maximum size of a message's key, in bytes. Matches the coordinator's limit.
pub(crate) const MAX_MESSAGE_KEY_BYTES: usize = 1024;

/// Maximum size of a message's headers as JSON, in bytes. Matches the coordinator's limit.
pub(crate) const MAX_MESSAGE_HEADER_BYTES: usize = 16 * 1024;

/// Maximum size of a message's body, in bytes. Matches the coordinator's limit.
pub(crate) const MAX_MESSAGE_BYTES: usize = 64 * 1024;

/// Maximum number of rows that are read in one batch from `accede_unsettled`, which backs up the
/// messages that a broker could still lose.
pub(crate) const UNSETTLED_BATCH: usize = 32;

/// Maximum number of parked messages that are read and retried in one batch.
pub(crate) const PARKED_BATCH: usize = 256;

/// Number of old rows of `accede_inbox` that one statement deletes.
pub(crate) const INBOX_DELETE_BATCH: usize = 10_000;

/// How much earlier than its idempotency key a request's stored response is deleted, so that a key
/// that is free again has no stale response.
pub(crate) const RESPONSE_EXPIRY_MARGIN: Duration = Duration::from_secs(3600);

/// Longest name of a lease, a fence or a sequence in a database, in bytes: the width of its column.
pub(crate) const MAX_LEASE_NAME_BYTES: usize = 255;

/// Shortest term of a lease in a database. It is renewed three times in each term.
pub(crate) const MIN_LEASE_TERM: Duration = Duration::from_millis(300);

/// Longest term of a lease in a database.
pub(crate) const MAX_LEASE_TERM: Duration = Duration::from_secs(24 * 3600);

/// How long a proxy's readiness check waits to learn whether the capture is still installed. It is
/// below the time limit of `/readyz`, so that a busy pool does not look like an outage.
pub(crate) const CAPTURE_RECHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// How often an AT proxy on PostgreSQL looks whether to take a checkpoint of `undo_log`. During a long
/// snapshot, an ordinary write reads the undo records of this much time.
pub(crate) const CHECKPOINT_AGAIN: Duration = Duration::from_secs(1);
