package accede;

import java.sql.BatchUpdateException;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.SQLTransactionRollbackException;
import java.sql.Statement;
import java.util.Collections;
import java.util.Map;
import java.util.WeakHashMap;
import java.util.regex.Pattern;
import java.util.stream.IntStream;
import java.util.stream.LongStream;

/**
 * The session of a connection to MySQL or MariaDB. JDBC does not reveal the state of its local transaction, so this
 * follows the calls of one {@link Checkout}.
 */
final class MySqlSession implements ProxySession {
    private static final Map<Connection, Link> LINKS = Collections.synchronizedMap(new WeakHashMap<>());
    private static final Pattern WRITE = SqlText.beginning("insert|update|delete|replace");
    private static final Pattern BEGIN = Pattern.compile("begin( work)?|start transaction.*");
    private static final Pattern COMMIT = Pattern.compile("commit( work)?");
    private static final Pattern ROLLBACK = Pattern.compile("rollback( work)?");
    private static final Pattern MAY_COMMIT = SqlText.beginning("begin|start|commit|set .*autocommit");
    /** Any other statement may commit implicitly, as DDL does, or run one that does, as CALL can. */
    private static final Pattern NEVER_COMMITS = SqlText.beginning("select|with|values|table|insert|update|delete"
            + "|replace|do|show|explain|describe|desc|use|savepoint|release|rollback|(create|drop) temporary"
            + "|set(?! .*autocommit| password| default role| statement)");

    /** What lasts as long as the physical connection. */
    private static final class Link {
        volatile String told = NO_XID;
        /** The value of {@code accede.reads}, which each {@code SET accede.xid} sets to {@code wait}. */
        volatile String toldReads = "wait";
        boolean isDirect;
        boolean hasOwnDefault;
    }

    private final Connection physical;
    private final Link link;
    private volatile boolean isInTransaction;
    /** Whether a statement other than a plain SELECT has run since a local transaction last ended. */
    private volatile boolean mayHaveWritten;
    /** The error that has rolled back the local transaction. MySQL would begin another with the next statement. */
    private volatile SQLException deadlock;
    /** Whether the local transaction has changed rows under an XID. Asking would cost each commit a round trip. */
    private boolean hasChangedRows;
    private boolean hasCommittedWrites;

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
            link.hasOwnDefault = link.told.equals(LOCAL);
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
        link.toldReads = "wait";
    }

    @Override
    public void tellReads(boolean wait) throws SQLException {
        String value = wait ? "wait" : "nowait";
        if (!link.isDirect && !value.equals(link.toldReads)) {
            link.toldReads = UNKNOWN;
            send("SET accede.reads = '" + value + "'");
            link.toldReads = value;
        }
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
    public boolean hasOwnDefault() {
        return link.hasOwnDefault;
    }

    @Override
    public BypassGuard guard() {
        return new MySqlGuard(physical);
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

    @Override
    public String askState() {
        if (hasFailed()) {
            return FAILED_STATE;
        }
        try {
            return mayHaveWritten && isProxied() ? send(SHOW_STATE) : UNWRITTEN_STATE;
        } catch (SQLException cannotTell) {
            return isInTransaction ? UNKNOWN : UNWRITTEN_STATE;
        }
    }

    @Override
    public boolean mayCommitUnseen(String sql) {
        var text = SqlText.ofMySql(sql);
        return !hasFailed() && !text.isOne(COMMIT) && !text.hasOnly(NEVER_COMMITS);
    }

    @Override
    public boolean takeCommittedWrites() {
        boolean hadCommitted = hasCommittedWrites;
        hasCommittedWrites = false;
        return hadCommitted;
    }

    @Override
    public Object execute(String sql, Statement statement, Checkout.Call call) throws Throwable {
        var text = SqlText.ofMySql(sql);
        if (text.isOne(COMMIT)) {
            return commit(call);
        }
        if (text.isOne(ROLLBACK)) {
            return rollBack(call);
        }
        if (hasFailed()) {
            throw failure();
        }
        isInTransaction |= text.isOne(BEGIN) || !isAutoCommit();
        boolean mayWrite = !text.hasOnly(SqlText.SELECT);
        mayHaveWritten |= mayWrite;
        boolean counts = mayWrite && isProxied() && ProxySession.isGlobal(link.told);
        try {
            Object result = call.run();
            hasChangedRows |= counts && changesRows(text, statement, result);
            return result;
        } catch (SQLException error) {
            if (isInTransaction && Retry.isConflict(error)) {
                deadlock = error;
            }
            hasChangedRows |= counts && (text.isSeveral() || error instanceof BatchUpdateException);
            if (!isInTransaction && error instanceof BatchUpdateException) {
                // Its other statements have committed, and the drivers do not say which.
                Retry.notePartialWork();
            }
            throw error;
        } finally {
            if (!isInTransaction || text.has(MAY_COMMIT)) {
                hasCommittedWrites |= hasChangedRows;
                hasChangedRows = false;
            }
        }
    }

    /** Errs toward true where the driver does not tell. */
    private static boolean changesRows(SqlText text, Statement statement, Object result) throws SQLException {
        if (result instanceof int[] batch) {
            return IntStream.of(batch).anyMatch(count -> count != 0);
        }
        if (result instanceof long[] batch) {
            return LongStream.of(batch).anyMatch(count -> count != 0);
        }
        if (text.isSeveral() || statement == null) {
            return text.isSeveral();
        }
        if (result instanceof Number count && count.longValue() > 0) {
            return true;
        }
        var rows = result instanceof ResultSet returned ? returned : statement.getResultSet();
        return rows == null ? statement.getUpdateCount() > 0 : text.has(WRITE) && rows.isBeforeFirst();
    }

    private SQLException failure() {
        return new SQLTransactionRollbackException("the local transaction was rolled back, so repeat all of it: "
                + deadlock.getMessage(), "40001", deadlock.getErrorCode(), deadlock);
    }

    @Override
    public Object commit(Checkout.Call call) throws Throwable {
        try {
            if (hasFailed()) {
                // A driver may have sent the rest of a batch after the deadlock.
                discard();
                throw failure();
            }
            Object result = call.run();
            hasCommittedWrites |= hasChangedRows;
            return result;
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
        hasChangedRows = false;
    }

    /** Unlike {@link Connection#rollback}, this also ends what a statement has begun in auto-commit mode. */
    private void discard() throws SQLException {
        send("ROLLBACK");
    }

    private String send(String sql) throws SQLException {
        try (var statement = physical.createStatement()) {
            statement.execute(sql);
            return ProxySession.firstValue(statement);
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
