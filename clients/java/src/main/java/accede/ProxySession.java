package accede;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Set;

/**
 * What is said to {@code accede proxy} on one physical connection, besides the application's statements. Only the
 * implementations name a driver, because a service has just one.
 */
interface ProxySession {
    String NO_XID = "";
    String LOCAL = "local";
    String CLOSED = "closed";
    /** Equal to no value, because the proxy may have either one if a statement fails. */
    String UNKNOWN = "unknown";
    /** The SQLSTATE of what the proxy, or the session, does not allow. */
    String REFUSED = "0A000";
    String SHOW_STATE = "SHOW accede.state";
    String UNWRITTEN_STATE = "read";
    String WRITTEN_STATE = "written";
    String FAILED_STATE = "failed";
    /** The states in which the local transaction is pending work. */
    Set<String> PENDING_STATES = Set.of(WRITTEN_STATE, FAILED_STATE, UNKNOWN);

    /** Takes a connection that has no {@link #foreignKind}. */
    static ProxySession of(Connection connection) throws SQLException {
        return isPostgreSql(connection) ? new PostgreSqlSession(connection) : new MySqlSession(connection);
    }

    /** Names the database or the driver if it can never join, whatever its settings are. Otherwise returns null. */
    static String foreignKind(Connection connection) throws SQLException {
        if (ShardingSphere.isBehind(connection)) {
            return ShardingSphere.NAME;
        }
        return isPostgreSql(connection) || isMySql(connection) ? null
                : connection.getMetaData().getDatabaseProductName();
    }

    static boolean isPostgreSql(Connection connection) throws SQLException {
        return connection.getMetaData().getDatabaseProductName().equals("PostgreSQL");
    }

    static boolean isMySql(Connection connection) throws SQLException {
        String product = connection.getMetaData().getDatabaseProductName();
        return product.equals("MySQL") || product.equals("MariaDB");
    }

    /** Whether a value of {@code accede.xid} belongs to a global transaction, even to one that has ended. */
    static boolean isGlobal(String value) {
        return !value.equals(NO_XID) && !value.equals(LOCAL);
    }

    /** Returns "" if the statement has found no row. */
    static String firstValue(Statement executed) throws SQLException {
        var rows = executed.getResultSet();
        return rows != null && rows.next() ? rows.getString(1) : "";
    }

    /** Sets {@code accede.xid}, unless the proxy already has that value. */
    void tell(String value) throws SQLException;

    /** Sets {@code accede.reads} until the next XID, if the proxy has {@code --reads wait}. */
    void tellReads(boolean wait) throws SQLException;

    boolean hasBeenTold(String value);

    boolean isProxied();

    /** Whether the login has said what becomes of writes without an XID, as {@code accede.xid=required} does. */
    boolean hasOwnDefault();

    /** Returns what must run the statements under an XID, unless the connection leads to the proxy. */
    BypassGuard guard();

    boolean isInTransaction();

    /** Whether the local transaction can only roll back. */
    boolean hasFailed();

    boolean isAutoCommit();

    /** Returns the answer to {@link #SHOW_STATE}, which may take a round trip, or {@link #UNKNOWN}. */
    String askState();

    default boolean hasOpenWrite() {
        return PENDING_STATES.contains(askState());
    }

    /** Reads a text in this database's dialect. */
    default SqlText read(String sql) {
        return this instanceof MySqlSession ? SqlText.ofMySql(sql) : SqlText.ofPostgreSql(sql);
    }

    /** Whether this text may commit a local transaction that still seems open afterwards, even if the text fails. */
    default boolean mayCommitUnseen(String sql) {
        return false;
    }

    /** Returns whether writes under an XID have committed since the last call. It takes no round trip. */
    boolean takeCommittedWrites();

    /** Makes the application's call. The arguments are those of {@link Checkout#execute}. */
    default Object execute(String sql, Statement statement, Checkout.Call call) throws Throwable {
        return call.run();
    }

    default Object commit(Checkout.Call call) throws Throwable {
        return call.run();
    }

    default Object rollBack(Checkout.Call call) throws Throwable {
        return call.run();
    }

    /** Takes the XID off a connection that is about to be closed. */
    default void leave() throws SQLException {
        tell(NO_XID);
    }
}
