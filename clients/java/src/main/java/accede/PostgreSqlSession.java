package accede;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.Collections;
import java.util.Map;
import java.util.Objects;
import java.util.WeakHashMap;
import java.util.regex.Pattern;
import org.postgresql.core.BaseConnection;
import org.postgresql.core.BaseStatement;
import org.postgresql.core.QueryExecutor;
import org.postgresql.core.TransactionState;

/** The session of a connection to PostgreSQL, whose driver knows the state of the local transaction. */
final class PostgreSqlSession implements ProxySession {
    /** The value that the proxy was last told, by physical connection. A new connection has none. */
    private static final Map<BaseConnection, String> TOLD = Collections.synchronizedMap(new WeakHashMap<>());
    /** The same for {@code accede.reads}, which the login and each {@code SET accede.xid} set to {@link #WAIT}. */
    private static final Map<BaseConnection, String> TOLD_READS = Collections.synchronizedMap(new WeakHashMap<>());
    private static final String WAIT = "wait";
    private static final Pattern OWN_DEFAULT = Pattern.compile("accede\\.xid(=|%3[Dd])(required|local)");

    /**
     * Plain JDBC would send BEGIN first if auto-commit is off, after which the application could no longer set the
     * isolation level or read-only mode. A simple query also works in a failed transaction.
     */
    private static final int FLAGS = QueryExecutor.QUERY_SUPPRESS_BEGIN | QueryExecutor.QUERY_EXECUTE_AS_SIMPLE;

    /** Stands in for the proxy's answer on a connection that bypasses it. A row lock also assigns an id. */
    private static final String SERVER_STATE = "SELECT CASE WHEN pg_current_xact_id_if_assigned() IS NOT NULL"
            + " AND EXISTS (SELECT FROM pg_catalog.pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation'"
            + " AND mode NOT IN ('AccessShareLock', 'RowShareLock')) THEN 'written' ELSE 'read' END";
    /** The proxy changes this parameter with each local commit that adds writes to a global transaction. */
    private static final String WRITTEN = "accede.written";

    private final BaseConnection physical;
    private final String url;
    private String lastWritten;

    PostgreSqlSession(Connection connection) throws SQLException {
        physical = connection.unwrap(BaseConnection.class);
        url = physical.getMetaData().getURL();
        lastWritten = physical.getParameterStatus(WRITTEN);
        refusePooler();
    }

    /** A pooler passes the proxy's parameters on, but makes up a cancel key of its own. */
    private void refusePooler() throws SQLException {
        String pid = physical.getParameterStatus("accede.pid");
        if (pid != null && !pid.equals(Integer.toUnsignedString(physical.getQueryExecutor().getBackendPID()))) {
            throw new SQLFeatureNotSupportedException("a pooler such as PgBouncer stands between this service and"
                    + " accede proxy, so its clients would inherit each other's XIDs; connect the service to the"
                    + " proxy, and put the pooler behind it with --behind-pooler", REFUSED);
        }
    }

    @Override
    public void tell(String value) throws SQLException {
        // Without the proxy, the value lets the capture refuse writes that no wrapper sees. PostgreSQL itself takes
        // none in a failed transaction, and a rollback brings the previous one back.
        if (!hasBeenTold(value) && (isProxied() || !hasFailed() && !isOnStandby())) {
            TOLD.put(physical, UNKNOWN);
            send("SET accede.xid = '" + value + "'");
            TOLD.put(physical, isProxied() || !isInTransaction() ? value : UNKNOWN);
            TOLD_READS.remove(physical);
        }
    }

    @Override
    public void tellReads(boolean wait) throws SQLException {
        String value = wait ? WAIT : "nowait";
        boolean isAnnounced = WAIT.equals(physical.getParameterStatus("accede.reads"));
        if (isAnnounced && !value.equals(TOLD_READS.getOrDefault(physical, WAIT))) {
            TOLD_READS.put(physical, UNKNOWN);
            send("SET accede.reads = '" + value + "'");
            TOLD_READS.put(physical, value);
        }
    }

    @Override
    public boolean hasBeenTold(String value) {
        return value.equals(TOLD.getOrDefault(physical, NO_XID));
    }

    @Override
    public boolean isProxied() {
        return "on".equals(physical.getParameterStatus("accede.proxy"));
    }

    /** Looks at the URL, because in held mode the proxy takes the setting off the session. */
    @Override
    public boolean hasOwnDefault() {
        return OWN_DEFAULT.matcher(url).find();
    }

    boolean isOnStandby() {
        return "on".equals(physical.getParameterStatus("in_hot_standby"));
    }

    @Override
    public BypassGuard guard() {
        return new PostgreSqlGuard(physical, this);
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
    public String askState() {
        if (!isInTransaction()) {
            return UNWRITTEN_STATE;
        }
        try {
            // A failed local transaction cannot be asked, and may have written before it failed.
            return hasFailed() ? FAILED_STATE : send(isProxied() ? SHOW_STATE : SERVER_STATE);
        } catch (SQLException cannotTell) {
            return UNKNOWN;
        }
    }

    @Override
    public boolean takeCommittedWrites() {
        String previous = lastWritten;
        lastWritten = physical.getParameterStatus(WRITTEN);
        return !Objects.equals(previous, lastWritten);
    }

    /** Returns the statement's first value, or "". */
    String send(String sql) throws SQLException {
        try (var statement = physical.createStatement()) {
            statement.unwrap(BaseStatement.class).executeWithFlags(sql, FLAGS);
            return ProxySession.firstValue(statement);
        }
    }
}
