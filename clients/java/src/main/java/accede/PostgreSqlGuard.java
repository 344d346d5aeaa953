package accede;

import java.sql.SQLException;
import java.util.Optional;
import java.util.Set;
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
    private static final Pattern LOCKING = Pattern.compile("\\bfor\\s+(no\\s+key\\s+|key\\s+)?(update|share)\\b");
    private static final Pattern INTO = Pattern.compile("\\binto\\b");
    /** A word or a quoted name before a parenthesis. Its group has the dot of a qualified name too. */
    private static final Pattern CALL = Pattern.compile("((?:\\.\\s*+)?(?:[\\w$\\x{80}-\\x{10ffff}]++|\"\"))\\s*+\\(");
    /** Keywords, and built-in functions and types that cannot write. */
    private static final Set<String> HARMLESS = Set.of(("select from join on using where and or not in exists any all"
            + " some array row values as by when then else case between like ilike is distinct limit offset lateral"
            + " cast coalesce nullif greatest least now lower upper length abs trim char varchar numeric decimal"
            + " timestamp").split(" "));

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
        Optional<String> outline = SqlText.outlineOfPostgreSql(sql);
        if (text.has(MAY_ESCAPE) && ESCAPE.matcher(outline.orElse(sql)).find()) {
            return Treatment.REFUSE;
        }
        boolean onlyLocks = text.isOne(SqlText.SELECT) && outline.filter(PostgreSqlGuard::onlyLocks).isPresent();
        return onlyLocks && !Checks.areOn() ? Treatment.TRUST : Treatment.GUARD;
    }

    /** Whether a query locks rows, which a read-only transaction cannot, and calls no function that could write. */
    private static boolean onlyLocks(String outline) {
        return LOCKING.matcher(outline).find() && !INTO.matcher(outline).find()
                && CALL.matcher(outline).results().allMatch(call -> HARMLESS.contains(call.group(1)));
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
