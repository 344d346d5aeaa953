package accede;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;

/** A call's row in {@code accede_fence}, which makes each of its handlers take effect at most once, and in order. */
final class Fence {
    private static final int TRIED = 0;
    private static final int CONFIRMED = 1;
    private static final int CANCELLED = 2;
    private static final int CANCELLED_BEFORE_TRIED = 3;
    /** Tells a new row from an old one. It is never committed. */
    private static final int ENTERING = 5;
    private static final int ABSENT = -1;
    private static final String ROW = " WHERE xid = ? AND branch_id = ?";

    private final Call call;
    private final Connection connection;
    private final boolean isPostgreSql;

    Fence(Call call, Connection connection) throws SQLException {
        this.call = call;
        this.connection = connection;
        isPostgreSql = ProxySession.isPostgreSql(connection);
    }

    boolean pass() throws SQLException {
        requireOwnTransaction();
        try {
            return switch (call.phase) {
                case RUN -> passRun();
                case CONFIRM -> passConfirm();
                case CANCEL -> passCancel();
            };
        } catch (SQLException error) {
            throw Tables.explain("accede_fence", error);
        }
    }

    private void requireOwnTransaction() throws SQLException {
        String subject = "the fence of the action \"" + call.name() + "\" ";
        if (connection.getAutoCommit()) {
            throw new IllegalStateException(subject + "would not commit together with the handler's changes; call"
                    + " setAutoCommit(false), or make the handler @Transactional");
        }
        if (XidContext.current().isPresent()) {
            throw new IllegalStateException(subject + "is in a global transaction, whose rollback would undo it; do not"
                    + " begin one around a handler");
        }
        if (connection.isWrapperFor(Checkout.class)
                && connection.unwrap(Checkout.class).local.wasOpenAt(call.beganAt)) {
            throw new IllegalStateException(subject + "is in a local transaction that was open before the handler"
                    + " began; give the handler a connection of its own");
        }
    }

    private boolean passRun() throws SQLException {
        return switch (enter(ENTERING)) {
            case ENTERING -> set(call.action().confirms() ? TRIED : CONFIRMED);
            case TRIED, CONFIRMED -> false;
            default -> throw new RefusedException("the action \"" + call.name() + "\" (" + call.key() + ") was"
                    + " cancelled before it ran; if it was only slow, raise its timeout");
        };
    }

    private boolean passConfirm() throws SQLException {
        return switch (lock()) {
            case TRIED -> set(CONFIRMED);
            case CONFIRMED -> false;
            default -> throw new RefusedException("the action \"" + call.name() + "\" (" + call.key() + ") has nothing"
                    + " to confirm in accede_fence; check that its run calls fence and commits, and that the database"
                    + " was not restored");
        };
    }

    private boolean passCancel() throws SQLException {
        int status = enter(CANCELLED_BEFORE_TRIED);
        return (status == TRIED || status == CONFIRMED) && set(CANCELLED);
    }

    /** Creates the row unless it exists, locks it, and returns its status. */
    private int enter(int status) throws SQLException {
        String sql = "INSERT INTO accede_fence (xid, branch_id, status, resource, created) VALUES (?, ?, " + status
                + ", ?, " + now() + ") " + (isPostgreSql
                        ? "ON CONFLICT (xid, branch_id) DO UPDATE SET status = accede_fence.status RETURNING status"
                        : "ON DUPLICATE KEY UPDATE status = status");
        try (var insert = connection.prepareStatement(sql)) {
            insert.setString(3, call.name());
            int found = execute(insert);
            return isPostgreSql ? found : lock();
        }
    }

    private int lock() throws SQLException {
        try (var select = connection.prepareStatement("SELECT status FROM accede_fence" + ROW + " FOR UPDATE")) {
            return execute(select);
        }
    }

    private boolean set(int status) throws SQLException {
        String sql = "UPDATE accede_fence SET status = " + status + ", created = " + now() + ROW;
        try (var update = connection.prepareStatement(sql)) {
            execute(update);
            return true;
        }
    }

    private int execute(PreparedStatement statement) throws SQLException {
        statement.setLong(1, call.xid().bits());
        statement.setInt(2, call.branch());
        var rows = statement.execute() ? statement.getResultSet() : null;
        return rows != null && rows.next() ? rows.getInt(1) : ABSENT;
    }

    private String now() {
        return isPostgreSql ? "clock_timestamp()" : "UTC_TIMESTAMP(6)";
    }
}
