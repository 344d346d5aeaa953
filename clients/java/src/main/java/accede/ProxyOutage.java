package accede;

import java.sql.SQLException;
import java.util.regex.Pattern;

/**
 * Recognizes the writes that are lost with a connection or a proxy. A proxy that is dead, or cut off from the
 * coordinator, cannot roll their transaction back, and the application may catch the error.
 */
final class ProxyOutage {
    static final String LOST = "a local transaction that may have written lost its connection, or its proxy was"
            + " stopping or could not reach the coordinator, so its work may be missing; let the error through, and"
            + " repeat the global transaction";

    private static final String UNSENT = "a connection to accede proxy failed before its statement was sent, and the"
            + " work was not repeated, so it is missing; let the error through, or repeat it on another connection";
    private static final Pattern BROKEN = Pattern.compile("08...|57P0.");
    /** The proxy's other errors with SQLSTATE 40000 come from a transaction that the coordinator knows to be lost. */
    private static final Pattern UNAVAILABLE =
            Pattern.compile("proxy is stopping|refused \\((Unreachable|ShuttingDown|UnknownOutcome)\\)");
    private static final Pattern HARMLESS =
            SqlText.beginning("select|with|values|table|show|set|begin|start|savepoint|release|rollback");
    /** Finds a write inside a query, or a function that is called on its own. */
    private static final Pattern INNER_WRITE = Pattern.compile("(?is)[()]\\s*+(insert|update|delete|merge)\\b"
            + "|^\\s*+select\\s++([\\w.\"]++\\s*+\\((?!.*\\bfrom\\b)|\\*\\s*+from\\s++[\\w.\"]++\\s*+\\()");

    private ProxyOutage() {
    }

    static boolean isShownBy(SQLException error) {
        String state = String.valueOf(error.getSQLState());
        return BROKEN.matcher(state).matches()
                || state.equals("40000") && UNAVAILABLE.matcher(String.valueOf(error.getMessage())).find();
    }

    /** Judges by the text, which is null if it could do anything, because a dead proxy cannot be asked. */
    static boolean mayWrite(ProxySession proxy, String sql) {
        return sql == null || !proxy.read(sql).hasOnly(HARMLESS) || INNER_WRITE.matcher(sql).find();
    }

    /** Notes work that has certainly not happened. Like that of a conflict, it may be repeated. */
    static void noteUnsent(Scope scope) {
        scope.conflicts.setUnrepeatedFailure(UNSENT);
    }
}
