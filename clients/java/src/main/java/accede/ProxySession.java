package accede;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.BaseStatement;
import org.postgresql.core.QueryExecutor;
import org.postgresql.core.TransactionState;

/** Tells {@code accede proxy} which transaction the next statements on a connection belong to. */
final class ProxySession {
    /** The XID that the proxy was last told, by physical connection. A new connection has none. */
    private static final Map<BaseConnection, String> TOLD = Collections.synchronizedMap(new WeakHashMap<>());

    /**
     * Plain JDBC would send BEGIN first if auto-commit is off, after which the application could no longer set the
     * isolation level or read-only mode. A simple query also works in a failed transaction.
     */
    private static final int FLAGS = QueryExecutor.QUERY_SUPPRESS_BEGIN | QueryExecutor.QUERY_EXECUTE_AS_SIMPLE;

    /** {@code FOR UPDATE} also assigns a transaction id, and preparing a write also takes the lock. */
    private static final String HAS_WRITTEN = "SELECT FROM pg_catalog.pg_locks WHERE pid = pg_backend_pid()"
            + " AND mode = 'RowExclusiveLock' AND pg_current_xact_id_if_assigned() IS NOT NULL";

    static {
        Accede.checkOpenWritesWith(xid -> List.copyOf(TOLD.keySet()).stream()
                .anyMatch(physical -> xid.toString().equals(TOLD.get(physical)) && hasOpenWrite(physical)));
    }

    private ProxySession() {
    }

    /** Passes the current thread's XID, unless the proxy already has it. */
    static void join(Connection connection) throws SQLException {
        // A pool has already handed the physical connection of a closed one to someone else.
        if (connection.isClosed()) {
            return;
        }
        BaseConnection physical = connection.unwrap(BaseConnection.class);
        String xid = XidContext.current().map(Xid::toString).orElse("");
        if (xid.equals(TOLD.getOrDefault(physical, ""))) {
            return;
        }
        // Equal to no XID, because the proxy may have either one if the statement fails.
        TOLD.put(physical, "unknown");
        try (var statement = physical.createStatement()) {
            statement.unwrap(BaseStatement.class).executeWithFlags("SET accede.xid = '" + xid + "'", FLAGS);
        }
        TOLD.put(physical, xid);
    }

    private static boolean hasOpenWrite(BaseConnection physical) {
        if (physical.getQueryExecutor().isClosed() || physical.getTransactionState() == TransactionState.IDLE) {
            return false;
        }
        try (var statement = physical.createStatement()) {
            statement.unwrap(BaseStatement.class).executeWithFlags(HAS_WRITTEN, FLAGS);
            return statement.getResultSet().next();
        } catch (SQLException failed) {
            // A failed local transaction cannot be asked, and may have written before it failed.
            return true;
        }
    }
}
