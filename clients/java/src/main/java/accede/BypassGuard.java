package accede;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;

/**
 * Keeps a connection that bypasses the proxy from writing under an XID. Only the server knows what a function or a
 * view does, so each statement runs in a transaction or savepoint of its own, which leaves nothing in the session.
 */
abstract class BypassGuard {
    enum Server { WRITABLE, READ_ONLY, STANDBY }

    enum Treatment {
        /** It neither reads nor writes rows. */
        PASS,
        GUARD,
        REFUSE,
    }

    /** The SQLSTATE of a write in a read-only transaction. */
    static final String HAS_WRITTEN = "25006";

    private static final String COMPLAINT = "this connection bypasses accede proxy, so its writes would survive a"
            + " global rollback; connect to the proxy, use the connection inside XidContext.local, make it read-only"
            + " if it only reads, or upgrade the proxy";
    private static final String SAVEPOINT = "SAVEPOINT accede_read";
    private static final Map<Connection, Server> SERVERS = Collections.synchronizedMap(new WeakHashMap<>());

    final Connection physical;

    BypassGuard(Connection physical) {
        this.physical = physical;
    }

    abstract Server askServer() throws SQLException;

    /** Whether a statement needs the guard although the server was a standby. Sessions survive a promotion. */
    boolean mayBePromoted(String sql) {
        return true;
    }

    /** The text is null if it is unknown. */
    abstract Treatment treat(String sql);

    /** Whether the next statement is part of a local transaction. */
    abstract boolean isInTransaction() throws SQLException;

    /** Begins a transaction unless it is in a savepoint, and makes the call. A write gives {@link #HAS_WRITTEN}. */
    abstract Object read(String sql, boolean isInSavepoint, Checkout.Call call) throws Throwable;

    void send(String sql) throws SQLException {
        try (var statement = physical.createStatement()) {
            statement.execute(sql);
        }
    }

    final Object execute(String sql, Statement statement, Checkout.Call call) throws Throwable {
        Treatment treatment = treat(sql);
        if (treatment == Treatment.PASS || server() == Server.STANDBY && !mayBePromoted(sql)) {
            return call.run();
        }
        if (treatment == Treatment.REFUSE || server() == Server.WRITABLE) {
            throw new SQLException(COMPLAINT, ProxySession.REFUSED);
        }
        // With a cursor, the rest of the query would run after the guard has ended.
        int fetchSize = statement.getFetchSize();
        statement.setFetchSize(0);
        try {
            return guard(sql, call);
        } finally {
            if (!statement.isClosed()) {
                statement.setFetchSize(fetchSize);
            }
        }
    }

    private Server server() throws SQLException {
        if (!SERVERS.containsKey(physical)) {
            SERVERS.put(physical, askServer());
        }
        return SERVERS.get(physical);
    }

    private Object guard(String sql, Checkout.Call call) throws Throwable {
        boolean isInSavepoint = isInTransaction();
        if (isInSavepoint) {
            send(SAVEPOINT);
        }
        try {
            Object result = read(sql, isInSavepoint, call);
            send(isInSavepoint ? "RELEASE " + SAVEPOINT : "COMMIT");
            return result;
        } catch (Throwable failure) {
            boolean isWrite = failure instanceof SQLException error && HAS_WRITTEN.equals(error.getSQLState());
            try {
                if (isInSavepoint && isWrite) {
                    send("ROLLBACK TO " + SAVEPOINT);
                }
                send(isInSavepoint ? "RELEASE " + SAVEPOINT : "ROLLBACK");
            } catch (SQLException lost) {
                // The failure has ended the local transaction, as it would have without the guard.
                failure.addSuppressed(lost);
            }
            throw isWrite ? new SQLException(COMPLAINT, ProxySession.REFUSED, failure) : failure;
        }
    }
}
