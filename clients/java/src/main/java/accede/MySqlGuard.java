package accede;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.regex.Pattern;

/**
 * The guard for MySQL and MariaDB. It admits only queries, because DDL commits by itself. Part of a transaction cannot
 * be read-only, so there it compares the session's counts of write statements, which include those in functions.
 */
final class MySqlGuard extends BypassGuard {
    private static final String SET = "set(?! (?:statement|password|default)\\b)";
    private static final Pattern CONTROL =
            SqlText.beginning("begin(?! not)|start transaction|commit|rollback|savepoint|release|use|show|" + SET);
    private static final Pattern QUERY =
            SqlText.beginning("select|with|table|values|show|describe|desc|explain|" + SET);
    /** The first can commit, and the second would count the rows of the guard's own statements. */
    private static final Pattern UNGUARDABLE = Pattern.compile("(?i)\\bautocommit`?\\s*:?=|\\bfound_rows\\s*\\(");
    /** A read-only transaction would refuse this read. */
    private static final Pattern LOCKING = Pattern.compile("(?i)\\bfor\\s+update\\b");
    private static final String WRITE_COUNTS =
            "SHOW SESSION STATUS WHERE variable_name RLIKE '^Com_(insert|update|delete|replace)'";
    private static final String ACTIVE_TRANSACTION = "25001";

    MySqlGuard(Connection physical) {
        super(physical);
    }

    @Override
    Server askServer() throws SQLException {
        return show("SHOW VARIABLES WHERE variable_name IN ('read_only', 'transaction_read_only', 'tx_read_only')")
                .stream().allMatch("OFF"::equals) ? Server.WRITABLE : Server.READ_ONLY;
    }

    @Override
    Treatment treat(String sql) {
        var text = SqlText.ofMySql(sql);
        // SET and SHOW can call functions.
        if (text.hasOnly(CONTROL) && !sql.contains("(")) {
            return Treatment.PASS;
        }
        return text.hasOnly(QUERY) && !UNGUARDABLE.matcher(sql).find() ? Treatment.GUARD : Treatment.REFUSE;
    }

    /** Asks the server, because a wrong guess would commit either the application's transaction or the write. */
    @Override
    boolean isInTransaction() throws SQLException {
        if (show("SHOW VARIABLES LIKE 'autocommit'").contains("OFF")) {
            return true;
        }
        try {
            send("SET TRANSACTION READ ONLY");
            return false;
        } catch (SQLException error) {
            if (ACTIVE_TRANSACTION.equals(error.getSQLState())) {
                return true;
            }
            throw error;
        }
    }

    @Override
    Object read(String sql, boolean isInSavepoint, Checkout.Call call) throws Throwable {
        if (!isInSavepoint) {
            if (!LOCKING.matcher(sql).find()) {
                send("START TRANSACTION READ ONLY");
                return call.run();
            }
            send("START TRANSACTION READ WRITE");
        }
        List<String> counts = show(WRITE_COUNTS);
        try {
            return call.run();
        } finally {
            // Also after a failure, which may follow a write that has succeeded.
            if (!physical.isClosed() && !show(WRITE_COUNTS).equals(counts)) {
                throw new SQLException("the query has written", HAS_WRITTEN);
            }
        }
    }

    private List<String> show(String sql) throws SQLException {
        try (var statement = physical.createStatement(); var rows = statement.executeQuery(sql)) {
            var values = new ArrayList<String>();
            while (rows.next()) {
                values.add(rows.getString(2));
            }
            return values;
        }
    }
}
