package accede;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.BaseStatement;
import org.postgresql.core.QueryExecutor;
import org.postgresql.core.TransactionState;

/** What is said to {@code accede proxy} on one physical connection, besides the application's statements. */
final class ProxySession {
    static final String NO_XID = "";
    static final String LOCAL = "local";
    static final String CLOSED = "closed";

    /** The value that the proxy was last told, by physical connection. A new connection has none. */
    private static final Map<BaseConnection, String> TOLD = Collections.synchronizedMap(new WeakHashMap<>());
    /** Equal to no value, because the proxy may have either one if a statement fails. */
    private static final String UNKNOWN = "unknown";

    /**
     * Plain JDBC would send BEGIN first if auto-commit is off, after which the application could no longer set the
     * isolation level or read-only mode. A simple query also works in a failed transaction.
     */
    private static final int FLAGS = QueryExecutor.QUERY_SUPPRESS_BEGIN | QueryExecutor.QUERY_EXECUTE_AS_SIMPLE;

    /** {@code FOR UPDATE} also assigns a transaction id, and preparing a write also takes the lock. */
    private static final String HAS_WRITTEN = "SELECT FROM pg_catalog.pg_locks WHERE pid = pg_backend_pid()"
            + " AND mode = 'RowExclusiveLock' AND pg_current_xact_id_if_assigned() IS NOT NULL";

    private final BaseConnection physical;

    ProxySession(Connection connection) throws SQLException {
        physical = connection.unwrap(BaseConnection.class);
    }

    /** Sets {@code accede.xid}, unless the proxy already has that value. */
    void tell(String value) throws SQLException {
        if (!hasBeenTold(value)) {
            TOLD.put(physical, UNKNOWN);
            send("SET accede.xid = '" + value + "'");
            TOLD.put(physical, value);
        }
    }

    boolean hasBeenTold(String value) {
        return value.equals(TOLD.getOrDefault(physical, NO_XID));
    }

    /** Tells the proxy from PostgreSQL, which takes any text as the value. Call it outside a local transaction. */
    boolean isProxied() throws SQLException {
        try {
            send("SET accede.xid = 'is this the proxy'");
        } catch (SQLException error) {
            if ("22023".equals(error.getSQLState())) {
                return true;
            }
            throw error;
        }
        send("RESET accede.xid");
        TOLD.remove(physical);
        return false;
    }

    boolean isInTransaction() {
        return physical.getTransactionState() != TransactionState.IDLE;
    }

    boolean hasFailed() {
        return physical.getTransactionState() == TransactionState.FAILED;
    }

    boolean isAutoCommit() {
        try {
            return physical.getAutoCommit();
        } catch (SQLException closed) {
            return true;
        }
    }

    boolean hasOpenWrite() {
        try {
            // A failed local transaction cannot be asked, and may have written before it failed.
            return isInTransaction() && (hasFailed() || send(HAS_WRITTEN));
        } catch (SQLException cannotTell) {
            return true;
        }
    }

    /** Returns whether the statement found a row. */
    private boolean send(String sql) throws SQLException {
        try (var statement = physical.createStatement()) {
            return statement.unwrap(BaseStatement.class).executeWithFlags(sql, FLAGS)
                    && statement.getResultSet().next();
        }
    }
}
