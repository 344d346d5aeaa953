package accede;

import java.sql.BatchUpdateException;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;
import java.util.Collections;
import java.util.HashMap;
import java.util.Map;
import java.util.WeakHashMap;

/**
 * The session of a connection to MySQL or MariaDB. JDBC does not reveal the state of its local transaction, so this
 * follows the calls of one {@link Checkout}. A connection that bypasses the proxy can only read under an XID.
 */
final class MySqlSession implements ProxySession {
    private static final Map<Connection, Link> LINKS = Collections.synchronizedMap(new WeakHashMap<>());

    /** What lasts as long as the physical connection. */
    private static final class Link {
        volatile String told = NO_XID;
        boolean isDirect;
        final Map<String, Boolean> mayWriteByFunction = new HashMap<>();
    }

    private final Connection physical;
    private final Link link;
    private volatile boolean isInTransaction;
    /** Whether a statement other than a plain SELECT has run since a local transaction last ended. */
    private volatile boolean mayHaveWritten;
    /** The error that has rolled back the local transaction. MySQL would begin another with the next statement. */
    private volatile SQLException deadlock;
    /** Whether a statement of the local transaction has failed. Not only a deadlock can roll all of it back. */
    private volatile boolean hasSeenError;

    MySqlSession(Connection connection) throws SQLException {
        physical = MySqlDrivers.unwrap(connection);
        Link known = LINKS.get(physical);
        link = known == null ? probe(physical) : known;
        LINKS.put(physical, link);
    }

    private static Link probe(Connection physical) throws SQLException {
        var link = new Link();
        try (var statement = physical.createStatement(); var rows = statement.executeQuery("SHOW accede.xid")) {
            link.told = rows.next() ? rows.getString(1) : UNKNOWN;
        } catch (SQLException error) {
            // The server's own answer is a syntax error.
            if (!"42000".equals(error.getSQLState())) {
                throw error;
            }
            link.isDirect = true;
            return link;
        }
        MySqlDrivers.refuseReconnecting(physical);
        return link;
    }

    @Override
    public void tell(String value) throws SQLException {
        if (hasBeenTold(value)) {
            return;
        }
        try {
            set(value);
        } catch (SQLException error) {
            // A local transaction that has written without an XID stays as it is, which is outside too.
            if (!hasBeenTold(NO_XID) || !value.equals(LOCAL)) {
                throw error;
            }
        }
    }

    private void set(String value) throws SQLException {
        if (!link.isDirect) {
            try {
                send("SET accede.xid = '" + value + "'");
            } catch (SQLException error) {
                if (!REFUSED.equals(error.getSQLState())) {
                    link.told = UNKNOWN;
                }
                throw error;
            }
        }
        link.told = value;
    }

    @Override
    public boolean hasBeenTold(String value) {
        return link.told.equals(value);
    }

    @Override
    public boolean isProxied() {
        return !link.isDirect;
    }

    @Override
    public boolean isInTransaction() {
        return isInTransaction;
    }

    @Override
    public boolean hasFailed() {
        return deadlock != null;
    }

    @Override
    public boolean isAutoCommit() {
        try {
            return physical.getAutoCommit();
        } catch (SQLException closed) {
            return true;
        }
    }

    /** MySQL cannot be asked, but the proxy refuses another value once the local transaction has written. */
    @Override
    public boolean hasOpenWrite() {
        String told = link.told;
        if (hasFailed() || !mayHaveWritten || told.equals(CLOSED)) {
            return hasFailed();
        }
        if (link.isDirect || told.equals(UNKNOWN)) {
            return isInTransaction && !link.isDirect;
        }
        try {
            if (hasSeenError) {
                // The proxy refuses this if the transaction is lost, whereas it would take the next statement.
                send("SELECT 1");
            }
            set(CLOSED);
            set(told);
            mayHaveWritten = false;
            return false;
        } catch (SQLException error) {
            return isInTransaction || REFUSED.equals(error.getSQLState());
        }
    }

    @Override
    public Object execute(String sql, Checkout.Call call) throws Throwable {
        MySqlText.Kind kind = MySqlText.kind(sql);
        if (kind == MySqlText.Kind.COMMIT || kind == MySqlText.Kind.ROLLBACK) {
            return kind == MySqlText.Kind.COMMIT ? commit(call) : rollBack(call);
        }
        if (hasFailed()) {
            throw failure();
        }
        if (link.isDirect && ProxySession.isGlobal(link.told)) {
            requireRead(sql);
        }
        isInTransaction |= kind == MySqlText.Kind.BEGIN || !isAutoCommit();
        mayHaveWritten |= kind != MySqlText.Kind.SELECT;
        try {
            return call.run();
        } catch (SQLException error) {
            if (isInTransaction && Retry.isConflict(error)) {
                deadlock = error;
            }
            hasSeenError |= isInTransaction;
            if (!isInTransaction && error instanceof BatchUpdateException) {
                // Its other statements have committed, and the drivers do not say which.
                Retry.notePartialWork();
            }
            throw error;
        }
    }

    private SQLException failure() {
        return new SQLTransactionRollbackException("the local transaction was rolled back, so repeat all of it: "
                + deadlock.getMessage(), "40001", deadlock.getErrorCode(), deadlock);
    }

    private void requireRead(String sql) throws SQLException {
        String refusal = BYPASS + "write inside XidContext.local";
        for (String name : MySqlText.functionsOfRead(sql).orElseThrow(() -> new SQLException(refusal, REFUSED))) {
            if (mayWrite(name)) {
                throw new SQLException("the stored function " + name + " may write: " + refusal, REFUSED);
            }
        }
    }

    private boolean mayWrite(String function) throws SQLException {
        if (!link.mayWriteByFunction.containsKey(function)) {
            try (var select = physical.prepareStatement("SELECT 1 FROM information_schema.routines"
                    + " WHERE routine_type = 'FUNCTION' AND routine_name = ?"
                    + " AND sql_data_access NOT IN ('NO SQL', 'READS SQL DATA')")) {
                select.setString(1, function);
                link.mayWriteByFunction.put(function, select.executeQuery().next());
            }
        }
        return link.mayWriteByFunction.get(function);
    }

    @Override
    public Object commit(Checkout.Call call) throws Throwable {
        try {
            if (hasFailed()) {
                // A driver may have sent the rest of a batch after the deadlock.
                discard();
                throw failure();
            }
            return call.run();
        } finally {
            forgetTransaction();
        }
    }

    @Override
    public Object rollBack(Checkout.Call call) throws Throwable {
        try {
            return call.run();
        } finally {
            forgetTransaction();
        }
    }

    private void forgetTransaction() {
        isInTransaction = false;
        mayHaveWritten = false;
        deadlock = null;
        hasSeenError = false;
    }

    /** Unlike {@link Connection#rollback}, this also ends what a statement has begun in auto-commit mode. */
    private void discard() throws SQLException {
        send("ROLLBACK");
    }

    private void send(String sql) throws SQLException {
        try (var statement = physical.createStatement()) {
            statement.execute(sql);
        }
    }

    @Override
    public void leave() throws SQLException {
        try {
            tell(NO_XID);
        } catch (SQLException error) {
            if (!REFUSED.equals(error.getSQLState()) || !ProxySession.isGlobal(link.told)) {
                throw error;
            }
            // The pool would roll back too, but then it is too late to take the XID off.
            discard();
            tell(NO_XID);
        }
    }
}
