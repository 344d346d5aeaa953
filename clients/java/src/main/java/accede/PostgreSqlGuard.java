package accede;

import java.sql.SQLException;
import java.util.regex.Pattern;
import org.postgresql.PGConnection;
import org.postgresql.core.BaseConnection;
import org.postgresql.jdbc.AutoSave;

/** The guard for PostgreSQL, which can make a savepoint read-only until it is released. */
final class PostgreSqlGuard extends BypassGuard {
    private static final String BORDERS = "begin|start|commit|end|rollback|abort|savepoint|release|prepare transaction";
    private static final Pattern BORDER = SqlText.beginning(BORDERS);
    private static final Pattern CONTROL = SqlText.beginning(BORDERS + "|set|reset|show");
    private static final Pattern SETTING = SqlText.beginning("set|reset");
    /** The settings that could lift the guard. The name may be quoted. */
    private static final Pattern ACCESS_MODE = Pattern.compile("(?i)\\btransaction(_read_only)?\\b");
    /** EXPLAIN ANALYZE creates tables even in a read-only transaction, and a cursor WITH HOLD runs at the commit. */
    private static final Pattern MAY_ESCAPE = SqlText.beginning("explain|declare");
    private static final Pattern ESCAPE = Pattern.compile("(?i)\\b(create|into|execute|hold)\\b");
    private static final Pattern WRITE = Pattern.compile("(?i)\\b(insert|update|delete|merge|truncate)\\b");

    private final PostgreSqlSession session;

    PostgreSqlGuard(BaseConnection physical, PostgreSqlSession session) {
        super(physical);
        this.session = session;
    }

    @Override
    Server askServer() throws SQLException {
        return Server.valueOf(session.send("SELECT CASE WHEN pg_is_in_recovery() THEN 'STANDBY'"
                + " WHEN current_setting('default_transaction_read_only')::bool THEN 'READ_ONLY' ELSE 'WRITABLE' END"));
    }

    /** PostgreSQL reports a promotion only with the result of the next statement. */
    @Override
    boolean mayBePromoted(String sql) {
        return !session.isOnStandby() || sql != null && WRITE.matcher(sql).find();
    }

    @Override
    Treatment treat(String sql) {
        var text = SqlText.ofPostgreSql(sql);
        if (text.hasOnly(CONTROL)) {
            return Treatment.PASS;
        }
        if (text == SqlText.UNKNOWN || text.has(BORDER) || text.has(SETTING) && ACCESS_MODE.matcher(sql).find()) {
            return Treatment.REFUSE;
        }
        boolean escapes = text.has(MAY_ESCAPE) && ESCAPE.matcher(SqlText.outlineOfPostgreSql(sql).orElse(sql)).find();
        return escapes ? Treatment.REFUSE : Treatment.GUARD;
    }

    @Override
    boolean isInTransaction() {
        return session.isInTransaction() || !session.isAutoCommit();
    }

    @Override
    Object read(String sql, boolean isInSavepoint, Checkout.Call call) throws Throwable {
        send(isInSavepoint ? "SET LOCAL transaction_read_only = on" : "BEGIN READ ONLY");
        return call.run();
    }

    /** The release of a savepoint that the driver puts around this statement would end the guard. */
    @Override
    void send(String sql) throws SQLException {
        var driver = physical.unwrap(PGConnection.class);
        AutoSave usual = driver.getAutosave();
        driver.setAutosave(AutoSave.NEVER);
        try {
            super.send(sql);
        } finally {
            driver.setAutosave(usual);
        }
    }
}
