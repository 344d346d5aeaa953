package accede;

import java.sql.SQLException;
import java.sql.Statement;

/**
 * The unexecuted batch of one statement. If the transaction that has added to it rolls back, a later local transaction
 * must not execute it, as MyBatis would when an enclosing {@code @Transactional} commits.
 */
final class PendingBatch implements PendingWork {
    /** The latest scope with an XID that has added to the batch. */
    private Scope scope = Scope.NONE;
    private volatile boolean isAbandoned;

    /** Precedes each call of the statement. */
    void before(String method, Statement statement) throws SQLException {
        switch (method) {
            case "addBatch" -> {
                Scope current = XidContext.scope();
                if (current != scope && current.track(this)) {
                    scope = current;
                }
            }
            case "clearBatch", "close" -> forget();
            case "executeBatch", "executeLargeBatch" -> {
                if (forget()) {
                    statement.clearBatch();
                    throw new SQLException("this batch has statements of a global transaction that has rolled back;"
                            + " execute it, and begin its local transaction, inside the global one",
                            ProxySession.REFUSED);
                }
            }
            default -> {
            }
        }
    }

    /** Returns whether the batch was abandoned. */
    private boolean forget() {
        scope.untrack(this);
        scope = Scope.NONE;
        boolean wasAbandoned = isAbandoned;
        isAbandoned = false;
        return wasAbandoned;
    }

    /** A batch does not prevent the commit, because it joins the transaction of the thread that executes it. */
    @Override
    public String describe() {
        return null;
    }

    @Override
    public void abandon() {
        isAbandoned = true;
    }
}
