package accede;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Set;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.BooleanSupplier;
import java.util.regex.Pattern;

/**
 * One use of a connection, from {@code getConnection} to {@code close}. It joins each statement to the scope of its
 * thread, and is that scope's pending work while a statement runs or a local transaction holds writes.
 */
final class Checkout implements PendingWork {
    /** A call to the driver. */
    interface Call {
        Object run() throws Throwable;
    }

    /** The SQLSTATEs of a write in a closed scope, in AT mode and in XA mode. */
    private static final Set<String> REFUSALS = Set.of("0A000", "25006");
    /** The SQLSTATEs after which a commit may or may not have happened, such as those of a broken connection. */
    private static final Pattern UNKNOWN_OUTCOME = Pattern.compile("08...|57P0.|40003");
    private static final Pattern WRITE = SqlText.beginning("insert|update|delete|merge|replace|truncate");

    private final Connection connection;
    private final ProxySession proxy;
    private final KeyAllocation keys = new KeyAllocation();
    /** Null if other code may use the same pool without the wrapper. */
    private final XidDataSource.Container container;
    private final Runnable leaveGate;
    /** Held during each call, so that a finishing scope sees the call and never asks the database in its middle. */
    private final ReentrantLock busy = new ReentrantLock();
    /** The state after the last call. A closed connection's own state may already be that of its next user. */
    private volatile boolean wasInTransaction;
    private final BooleanSupplier isInTransaction = () -> wasInTransaction;
    /** When the latest local transaction began, on the clock of {@link System#nanoTime}. */
    private volatile long beganAt;
    /** When auto-commit was turned or found off, until the next commit or rollback. Drivers send BEGIN only later. */
    private volatile Long announcedAt;
    /** The thread of the latest statement. */
    private volatile Thread user;
    /** The scope that last used the connection, or whose writes its local transaction holds. */
    private volatile Scope scope = Scope.NONE;
    /** Whether a response was produced while the current local transaction was open. */
    private volatile boolean wasOpenAtResponse;
    /** Whether an idempotency key's result was stored while the current local transaction was open. */
    private volatile boolean wasOpenAtKeyResult;
    /** See {@link #allowPlainWrites}. */
    private volatile boolean allowsPlainWrites;

    Checkout(Connection connection, XidDataSource.Container container, Runnable leaveGate) throws SQLException {
        this.connection = connection;
        this.container = container;
        this.leaveGate = leaveGate;
        proxy = ProxySession.of(connection);
    }

    /**
     * Passes the current thread's XID to the proxy, and then makes the call.
     *
     * @param sql null if the call could do anything
     * @param statement null unless the call executes it
     */
    Object execute(String sql, Statement statement, Call call) throws Throwable {
        Retry.noteUse(isInTransaction);
        noteUse();
        Scope awaited = awaitScope();
        return locked(() -> {
            boolean allocatesKeys = keys.includes(sql, !proxy.isInTransaction());
            Scope current = allocatesKeys ? Scope.LOCAL : awaited;
            try {
                join(current);
                // The scope may have ended just now.
                if (proxy.hasBeenTold(ProxySession.CLOSED) && !proxy.isInTransaction()) {
                    current = current.late.await();
                    join(current);
                }
                if (current.xid != null && !proxy.isProxied() && !isClosed()) {
                    return proxy.execute(sql, statement, () -> proxy.guard().execute(sql, statement, call));
                }
                warnIfRefusedLater(current, sql);
                return watch(sql, statement != null && proxy.isAutoCommit(), () -> proxy.execute(sql, statement, call));
            } catch (SQLException error) {
                if (current.isFinished() && REFUSALS.contains(String.valueOf(error.getSQLState()))) {
                    current.noteRefusal("a write");
                    current.late.reportRefusal("write");
                }
                throw error;
            }
        });
    }

    /** Returns the scope of the thread's next statement. {@link LateWork} may first wait for its decision. */
    Scope awaitScope() {
        Scope own = XidContext.ownScope();
        // An open local transaction may hold locks that the decision needs, and must not become ordinary halfway.
        if (proxy.isInTransaction()) {
            return own == scope ? own : own.late.effectiveScope();
        }
        own.late.ask();
        return own.late.await();
    }

    /** Makes a call, and tells the scope of a conflict, of a commit, or that it is unknown whether there was one. */
    private Object watch(String sql, boolean mayCommit, Call call) throws Throwable {
        boolean canCommit = mayCommit && !proxy.hasFailed();
        try {
            Object result = call.run();
            if (canCommit && !proxy.isInTransaction()) {
                scope.setConflict(false);
            }
            return result;
        } catch (SQLException error) {
            if (Retry.isConflict(error)) {
                scope.setConflict(true);
            } else if (canCommit && UNKNOWN_OUTCOME.matcher(String.valueOf(error.getSQLState())).matches()
                    && !read(sql).isOne(SqlText.SELECT)) {
                noteWrite();
            }
            throw error;
        }
    }

    private SqlText read(String sql) {
        return proxy instanceof MySqlSession ? SqlText.ofMySql(sql) : SqlText.ofPostgreSql(sql);
    }

    private void noteCommittedWrites() {
        if (scope.xid != null && proxy.takeCommittedWrites()) {
            noteWrite();
        }
    }

    private void noteWrite() {
        scope.noteWrite();
        scope.noteProgress();
        Effects.noteCommittedWrite(scope);
    }

    private void noteUse() {
        EnclosingWrites.noteUse(this);
        user = Thread.currentThread();
    }

    /** Notes that the application has begun a local transaction, if auto-commit is off. */
    void noteBegin() throws SQLException {
        if (announcedAt == null && !connection.getAutoCommit()) {
            announcedAt = System.nanoTime();
            noteUse();
        }
    }

    Object setAutoCommit(boolean isOn, Call call) throws Throwable {
        // Turning auto-commit on commits.
        Object result = isOn && !connection.getAutoCommit() ? commit(call) : call.run();
        noteBegin();
        return result;
    }

    /** The proxy for MySQL can only roll back to a savepoint that was set under the XID. */
    Object setSavepoint(Call call) throws Throwable {
        return proxy instanceof MySqlSession ? execute("SAVEPOINT", null, call) : call.run();
    }

    void join() throws SQLException {
        busy.lock();
        try {
            join(XidContext.scope());
        } finally {
            busy.unlock();
        }
    }

    private void join(Scope current) throws SQLException {
        // A pool has already handed the physical connection of a closed one to someone else.
        if (connection.isClosed()) {
            return;
        }
        // On PostgreSQL, the proxy accepts SAVEPOINT, SET and SHOW under another value, which must not hide the write.
        boolean staysBehind = current != scope && scope.xid != null && !scope.isFinished() && hasOpenWrite();
        boolean isOpen = current.track(this);
        try {
            proxy.tell(current.xid == null ? valueWithoutXid(current)
                    : isOpen ? current.xid.toString() : ProxySession.CLOSED);
            proxy.tellReads(current.readsWait());
        } catch (SQLException refused) {
            // The local transaction holds writes of the previous scope, and so stays that scope's work.
            if (current != scope) {
                current.untrack(this);
            }
            throw refused;
        }
        if (!staysBehind) {
            moveTo(current);
        } else if (!scope.xid.equals(current.xid)) {
            current.untrack(this);
        }
    }

    /** Until the local transaction ends, its statements without an XID run as in {@link XidContext#local}. */
    void allowPlainWrites() {
        allowsPlainWrites = true;
    }

    private String valueWithoutXid(Scope current) {
        boolean isImplied = current == Scope.NONE ? needsNoMark() || isInJob() : current.isLocal();
        // Without the proxy, the capture would refuse local writes, which the application has not asked for.
        boolean isLocal = isImplied && proxy.isProxied() || current.isExplicitlyLocal() || allowsPlainWrites;
        return isLocal ? ProxySession.LOCAL : ProxySession.NO_XID;
    }

    private boolean needsNoMark() {
        return Contextless.isOrdinary() && !proxy.hasOwnDefault();
    }

    private boolean isInJob() {
        return container != null && container.isStarting() || BackgroundJobs.isRunning();
    }

    private void warnIfRefusedLater(Scope current, String sql) {
        if (current == Scope.NONE && Contextless.awaitsWarning() && proxy.isProxied() && needsNoMark()
                && !allowsPlainWrites && read(sql).has(WRITE) && !isInJob()) {
            Contextless.warn();
        }
    }

    private void moveTo(Scope next) {
        if (next != scope) {
            // The driver's own interfaces, such as that for COPY, commit between two calls.
            noteCommittedWrites();
            scope.untrack(this);
            scope = next;
            wasOpenAtResponse = false;
            wasOpenAtKeyResult = false;
        }
    }

    Object commit(Call call) throws Throwable {
        Retry.noteUse(isInTransaction);
        Object result = locked(() -> {
            // The driver reports success when the database answers COMMIT with a rollback.
            boolean hasCommitted = false;
            try {
                boolean hadFailed = proxy.hasFailed();
                Object value = watch("COMMIT", proxy.isInTransaction(), () -> proxy.commit(call));
                hasCommitted = !hadFailed;
                return value;
            } finally {
                if (wasOpenAtResponse && !hasCommitted) {
                    scope.failLate("a local transaction failed to commit after the response was produced");
                }
                settleKeyResult(!hasCommitted);
                wasOpenAtResponse = false;
                allowsPlainWrites = false;
                announcedAt = null;
            }
        });
        if (container != null) {
            container.committed();
        }
        return result;
    }

    Object rollBack(Call call) throws Throwable {
        return locked(() -> {
            // Even without a write, because an ORM may not have flushed it.
            settleKeyResult(true);
            noteRollBack();
            // HikariCP closes a connection after the proxy's refusal (0A000), which rolls back. If this call failed
            // too, Spring would report that failure instead of the refusal.
            return connection.isClosed() ? null : proxy.rollBack(call);
        });
    }

    Object close(Call call) throws Throwable {
        return locked(() -> {
            settleKeyResult(wasOpenAtKeyResult && hasOpenWrite());
            noteRollBack();
            leave();
            moveTo(Scope.NONE);
            return giveBack(call);
        });
    }

    /** Makes a call that returns the connection to its pool, or discards it. */
    Object giveBack(Call call) throws Throwable {
        try {
            return call.run();
        } finally {
            leaveGate.run();
        }
    }

    private void settleKeyResult(boolean isLost) {
        if (wasOpenAtKeyResult && isLost) {
            scope.rollBackOnly("a local transaction that was open when a key's result was stored did not commit;"
                    + " begin it inside the idempotent transaction");
        }
        wasOpenAtKeyResult = false;
    }

    private void noteRollBack() {
        if (wasOpenAtResponse && hasOpenWrite()) {
            scope.failLate("a local transaction rolled back its writes after the response was produced");
        }
        wasOpenAtResponse = false;
        allowsPlainWrites = false;
        announcedAt = null;
        wasInTransaction = false;
    }

    /** Keeps the XID from code that takes connections from the same pool without the wrapper. */
    private void leave() {
        try {
            // In a container, a request without an XID then needs no round trip of ours.
            if (!connection.isClosed() && (container == null || !proxy.hasBeenTold(ProxySession.LOCAL))) {
                proxy.leave();
            }
        } catch (SQLException broken) {
            // The work is done, and the connection must still be closed. Its next user sets the XID again.
        }
    }

    private Object locked(Call call) throws Throwable {
        busy.lock();
        try {
            if (!wasInTransaction) {
                beganAt = System.nanoTime();
            }
            return call.run();
        } finally {
            noteCommittedWrites();
            if (!isClosed()) {
                wasInTransaction = proxy.isInTransaction();
            }
            busy.unlock();
        }
    }

    boolean isInTransaction() {
        return wasInTransaction;
    }

    /** Whether the current local transaction began before this value of {@link System#nanoTime}. */
    boolean wasOpenAt(long moment) {
        return wasInTransaction && beganAt - moment < 0;
    }

    /** Whether a local transaction is open, even if it has run no statement yet. */
    boolean hasBegun() {
        return wasInTransaction || announcedAt != null;
    }

    /** Whether this thread's local transaction had begun at that moment. */
    boolean encloses(long moment) {
        Long announced = announcedAt;
        return user == Thread.currentThread() && (wasOpenAt(moment) || announced != null && announced - moment < 0);
    }

    /** Whether this thread's local transaction was open at that moment, and has written. */
    boolean enclosesWithWrite(long moment) {
        if (user != Thread.currentThread() || !wasOpenAt(moment)) {
            return false;
        }
        busy.lock();
        try {
            return hasOpenWrite();
        } finally {
            busy.unlock();
        }
    }

    private boolean isClosed() {
        try {
            return connection.isClosed();
        } catch (SQLException broken) {
            return true;
        }
    }

    /** A connection that broke in a local transaction counts until the application has rolled back or closed it. */
    private boolean hasOpenWrite() {
        return isClosed() ? wasInTransaction : proxy.hasOpenWrite();
    }

    @Override
    public String describe() {
        if (!busy.tryLock()) {
            return "a statement was still running in another thread; wait for that thread";
        }
        try {
            noteCommittedWrites();
            return hasOpenWrite() ? "a local transaction that wrote or failed in it was still open at its end; begin"
                    + " and commit it inside the lambda or before the response is complete, and do not call"
                    + " transaction inside @Transactional" : null;
        } finally {
            busy.unlock();
        }
    }

    @Override
    public boolean mayBlockUndo() {
        return !isClosed() && proxy.isInTransaction();
    }

    @Override
    public void responseProduced() {
        wasOpenAtResponse = mayBeInTransaction();
    }

    @Override
    public void resultStored() {
        wasOpenAtKeyResult = mayBeInTransaction();
    }

    private boolean mayBeInTransaction() {
        return !isClosed() && (proxy.isInTransaction() || !proxy.isAutoCommit());
    }
}
