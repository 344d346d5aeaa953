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

/** The session of a connection to PostgreSQL, whose driver knows the state of the local transaction. */
final class PostgreSqlSession implements ProxySession {
    /** The value that the proxy was last told, by physical connection. A new connection has none. */
    private static final Map<BaseConnection, String> TOLD = Collections.synchronizedMap(new WeakHashMap<>());

    /**
     * Plain JDBC would send BEGIN first if auto-commit is off, after which the application could no longer set the
     * isolation level or read-only mode. A simple query also works in a failed transaction.
     */
    private static final int FLAGS = QueryExecutor.QUERY_SUPPRESS_BEGIN | QueryExecutor.QUERY_EXECUTE_AS_SIMPLE;

    /**
     * {@code FOR UPDATE} also assigns a transaction id, and preparing a write also takes the lock. In a held session,
     * the first id is that of the global transaction as a whole.
     */
    private static final String HAS_WRITTEN = "SELECT FROM pg_catalog.pg_locks WHERE pid = pg_backend_pid()"
            + " HAVING bool_or(mode = 'RowExclusiveLock') AND count(*) FILTER (WHERE locktype = 'transactionid')"
            + " > CASE current_setting('accede.held', true) WHEN 'on' THEN 1 ELSE 0 END";

    /**
     * Without the capture, the proxy keeps {@code accede.xid} from the server, so a server that knows the value got it
     * directly. The capture refuses such a connection's writes by itself.
     */
    private static final String IS_BYPASSING = "SELECT WHERE current_setting('accede.xid', true) = '" + LOCAL + "'"
            + " AND to_regnamespace('accede_capture') IS NULL"
            + " AND NOT pg_is_in_recovery() AND current_setting('default_transaction_read_only') = 'off'";
    /** The answer to that, by physical connection. */
    private static final Map<BaseConnection, Boolean> BYPASSES = Collections.synchronizedMap(new WeakHashMap<>());

    private final BaseConnection physical;

    PostgreSqlSession(Connection connection) throws SQLException {
        physical = connection.unwrap(BaseConnection.class);
    }

    @Override
    public void tell(String value) throws SQLException {
        if (ProxySession.isGlobal(value)) {
            requireProxy();
        }
        if (!hasBeenTold(value)) {
            TOLD.put(physical, UNKNOWN);
            send("SET accede.xid = '" + value + "'");
            TOLD.put(physical, value);
        }
    }

    /** Asks once, and without an XID, under which the question could wait for another connection. */
    private void requireProxy() throws SQLException {
        // In a local transaction, the question would take the snapshot, and be refused after a write.
        if (!BYPASSES.containsKey(physical) && !isInTransaction()) {
            tell(LOCAL);
            BYPASSES.put(physical, send(IS_BYPASSING));
        }
        if (BYPASSES.getOrDefault(physical, false)) {
            throw new SQLException(BYPASS + "set default_transaction_read_only if the connection only reads", REFUSED);
        }
    }

    @Override
    public boolean hasBeenTold(String value) {
        return value.equals(TOLD.getOrDefault(physical, NO_XID));
    }

    /** Unlike the proxy, PostgreSQL takes any text as the value. */
    @Override
    public boolean isProxied() throws SQLException {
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

    @Override
    public boolean isInTransaction() {
        return physical.getTransactionState() != TransactionState.IDLE;
    }

    @Override
    public boolean hasFailed() {
        return physical.getTransactionState() == TransactionState.FAILED;
    }

    @Override
    public boolean isAutoCommit() {
        try {
            return physical.getAutoCommit();
        } catch (SQLException closed) {
            return true;
        }
    }

    @Override
    public boolean hasOpenWrite() {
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
