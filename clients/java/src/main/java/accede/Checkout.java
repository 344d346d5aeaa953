package accede;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Objects;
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
    private static final Pattern COMMIT = SqlText.beginning("commit|end");

    final LocalTransaction local = new LocalTransaction(this);
    final LocalHooks hooks = new LocalHooks();
    final PlainWrites plainWrites;

    private final Connection connection;
    private final ProxySession proxy;
    private final KeyAllocation keys = new KeyAllocation();
    /** Null if other code may use the same pool without the wrapper. */
    private final XidDataSource.Container container;
    private final Runnable leaveGate;
    /** Held during each call, so that a finishing scope sees the call and never asks the database in its middle. */
    private final ReentrantLock busy = new ReentrantLock();
    private final BooleanSupplier isInTransaction = local::isOpen;
    /** Whether the texts of the current local transaction suggest that it has written under an XID. */
    private volatile boolean mayHaveWritten;
    /** Whether the current local transaction has begun a batch, which MyBatis may hold back until the commit. */
    private volatile boolean hasBatch;
    /** The scope that last used the connection, or whose writes its local transaction holds. */
    private volatile Scope scope = Scope.NONE;
    /** Whether a response was produced while the current local transaction was open. */
    private volatile boolean wasOpenAtResponse;
    /** Whether an idempotency key's result was stored while the current local transaction was open. */
    private volatile boolean wasOpenAtKeyResult;

    Checkout(Connection connection, XidDataSource.Container container, Runnable leaveGate) throws SQLException {
        this.connection = connection;
        this.container = container;
        this.leaveGate = leaveGate;
        proxy = ProxySession.of(connection);
        plainWrites = new PlainWrites(proxy, container);
    }

    /**
     * Passes the current thread's XID to the proxy, and then makes the call.
     *
     * @param sql null if the call could do anything
     * @param statement null unless the call executes it
     */
    Object execute(String sql, Statement statement, Call call) throws Throwable {
        Retry.noteUse(isInTransaction);
        local.noteUse();
        Scope awaited = awaitScope();
        Object result = locked(() -> {
            boolean allocatesKeys = keys.includes(sql, !proxy.isInTransaction());
            Scope current = allocatesKeys ? Scope.LOCAL : awaited;
            boolean isSent = false;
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
                plainWrites.warnIfRefusedLater(current, sql);
                isSent = !isClosed();
                return send(sql, statement, call);
            } catch (SQLException error) {
                if (!isSent) {
                    noteUnsent(current, sql, error);
                }
                if (current.isFinished() && REFUSALS.contains(String.valueOf(error.getSQLState()))) {
                    current.noteRefusal("a write");
                    current.late.reportRefusal("write");
                }
                throw error;
            }
        });
        hooks.runDue(container);
        return result;
    }

    private Object send(String sql, Statement statement, Call call) throws Throwable {
        boolean couldCommit = !proxy.hasFailed();
        boolean hasCommitted = false;
        // After a batch, even a later hook follows the local transaction without asking whether it has written.
        if ((hasBatch || !hooks.isEmpty()) && proxy.mayCommitUnseen(sql)) {
            hooks.notePossibleCommit();
        }
        try {
            Object result = watch(sql, statement != null && proxy.isAutoCommit(),
                    () -> proxy.execute(sql, statement, call));
            if (scope.xid != null && !mayHaveWritten && proxy.isInTransaction()) {
                mayHaveWritten = ProxyOutage.mayWrite(proxy, sql);
            }
            if (!hooks.isEmpty()) {
                SqlText text = proxy.read(sql);
                hooks.noteStatement(sql, text);
                hasCommitted = couldCommit && text.has(COMMIT);
            }
            return result;
        } finally {
            // A statement can end the local transaction too.
            if (local.isOpen() && !proxy.isInTransaction()) {
                noteEnd(hasCommitted);
            }
        }
    }

    /** Makes a call that precedes this statement, or any if its text is null. */
    Object prepare(String sql, Call call) throws Throwable {
        try {
            return call.run();
        } catch (SQLException error) {
            noteUnsent(XidContext.scope(), sql, error);
            throw error;
        }
    }

    private void noteUnsent(Scope current, String sql, SQLException error) {
        if (proxy.isProxied() && (ProxyOutage.isShownBy(error) || isClosed())) {
            noteLoss(mayHaveWritten);
            if (ProxyOutage.mayWrite(proxy, sql)) {
                ProxyOutage.noteUnsent(current);
            }
        }
    }

    /** Called when the connection has broken, or the proxy is unavailable. */
    private void noteLoss(boolean mayHaveLostWrites) {
        if (!mayHaveLostWrites || !proxy.isProxied() || scope.isFinished()) {
            return;
        }
        if (wasOpenAtResponse) {
            scope.failLate(ProxyOutage.LOST);
        } else {
            scope.rollBackOnly(ProxyOutage.LOST);
        }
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
        boolean wasOpen = !isClosed();
        try {
            Object result = call.run();
            if (canCommit && !proxy.isInTransaction()) {
                scope.conflicts.setUnresolved(false);
            }
            return result;
        } catch (SQLException error) {
            if (LostRequest.isRefusal(error)) {
                scope.lostRequest().ifPresent(LostRequest::noteRefusal);
            }
            if (ProxyOutage.isShownBy(error)) {
                noteLoss(mayHaveWritten || wasOpen && ProxyOutage.mayWrite(proxy, sql));
            }
            if (Retry.isConflict(error)) {
                scope.conflicts.setUnresolved(true);
            } else if (canCommit && UNKNOWN_OUTCOME.matcher(String.valueOf(error.getSQLState())).matches()
                    && !proxy.read(sql).isOne(SqlText.SELECT)) {
                noteWrite();
            }
            throw error;
        }
    }

    private void noteCommittedWrites() {
        if (scope.xid != null && proxy.takeCommittedWrites()) {
            noteWrite();
        }
    }

    private void noteWrite() {
        scope.noteWrite();
        scope.conflicts.noteProgress();
        Effects.noteCommittedWrite(scope);
    }

    /** Notes that the application has begun a local transaction, if auto-commit is off. */
    void noteBegin() throws SQLException {
        if (!connection.getAutoCommit()) {
            local.announce();
        }
    }

    void noteBatch() {
        hasBatch |= !proxy.isAutoCommit();
    }

    Object setAutoCommit(boolean isOn, Call call) throws Throwable {
        // Turning auto-commit on commits.
        Object result = isOn && !connection.getAutoCommit() ? commit(call) : prepare(null, call);
        noteBegin();
        return result;
    }

    /** The proxy for MySQL can only roll back to a savepoint that was set under the XID. */
    Object setSavepoint(String name, Call call) throws Throwable {
        Object savepoint = proxy instanceof MySqlSession ? execute("SAVEPOINT", null, call) : call.run();
        hooks.noteSavepoint(savepoint);
        if (name != null) {
            hooks.noteSavepoint(name);
        }
        return savepoint;
    }

    Object rollBackTo(Object savepoint, Call call) throws Throwable {
        Object result = call.run();
        hooks.rollBackTo(savepoint);
        return result;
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
            proxy.tell(current.xid == null ? plainWrites.valueFor(current)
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
                noteEnd(hasCommitted);
                wasOpenAtResponse = false;
                plainWrites.endTransaction();
                local.withdrawAnnouncement();
            }
        });
        if (container != null) {
            container.committed();
        }
        hooks.runDue(container);
        return result;
    }

    private void noteEnd(boolean hasCommitted) {
        // A result set may have seen the connection break, and the pool has then closed it.
        noteLoss(mayHaveWritten && !hasCommitted && isClosed());
        mayHaveWritten = false;
        hasBatch = false;
        hooks.end(hasCommitted);
    }

    Object rollBack(Call call) throws Throwable {
        Object result = locked(() -> {
            // Even without a write, because an ORM may not have flushed it.
            settleKeyResult(true);
            noteRollBack();
            try {
                // HikariCP closes a connection after the proxy's refusal (0A000), which rolls back. If this call
                // failed too, Spring would report that failure instead of the refusal.
                return connection.isClosed() ? null : proxy.rollBack(call);
            } catch (SQLException error) {
                noteLoss(mayHaveWritten && ProxyOutage.isShownBy(error));
                throw error;
            } finally {
                noteEnd(false);
            }
        });
        hooks.runDue(container);
        return result;
    }

    Object close(Call call) throws Throwable {
        try {
            return locked(() -> {
                settleKeyResult(wasOpenAtKeyResult && hasOpenWrite());
                noteRollBack();
                leave();
                noteEnd(false);
                moveTo(Scope.NONE);
                return giveBack(call);
            });
        } finally {
            hooks.close();
        }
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
        plainWrites.endTransaction();
        local.withdrawAnnouncement();
        local.setOpen(false);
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
            noteLoss(mayHaveWritten && ProxyOutage.isShownBy(broken));
            showBreakToPool();
        }
    }

    /** The session's own statements bypass the pool, which would otherwise hand a broken connection out again. */
    private void showBreakToPool() {
        try {
            connection.createStatement().close();
        } catch (SQLException expected) {
            // The pool has seen it.
        }
    }

    private Object locked(Call call) throws Throwable {
        busy.lock();
        try {
            local.beforeCall();
            return call.run();
        } finally {
            noteCommittedWrites();
            if (!isClosed()) {
                local.setOpen(proxy.isInTransaction());
            }
            busy.unlock();
        }
    }

    boolean isProxied() {
        return proxy.isProxied();
    }

    boolean wrapsTest() {
        return container != null && container.wrapsTest();
    }

    /** Whether the local transaction has written or failed. */
    boolean mayHaveOpenWrite() {
        return askUnlessBusy(() -> hasBatch || hasOpenWrite());
    }

    /** Whether the local transaction has the same XID as this scope, if any, and has certainly written. */
    boolean hasWrittenIn(Scope current, boolean hasUnflushedChanges) {
        Xid xid = local.isOpen() ? scope.xid : local.origin().xid();
        return Objects.equals(xid, current.xid) && askUnlessBusy(() -> !isClosed() && !proxy.hasFailed()
                && (hasUnflushedChanges || hasBatch || proxy.askState().equals(ProxySession.WRITTEN_STATE)));
    }

    /** Returns false while another thread runs a statement, because that thread is not waiting for this one. */
    private boolean askUnlessBusy(BooleanSupplier question) {
        if (!busy.tryLock()) {
            return false;
        }
        try {
            return question.getAsBoolean();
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
        return isClosed() ? local.isOpen() : proxy.hasOpenWrite();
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
