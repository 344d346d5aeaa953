package accede;

/** Remembers the conflicts of one {@link Scope}, and other failures that a repeat of the work makes up for. */
final class Conflicts {
    private static final String CONFLICT = "a local transaction met a deadlock or a serialization failure and was not"
            + " repeated, so its work is missing; let the error through, or use XidContext.retry";

    private final Scope scope;
    private volatile String unrepeatedFailure;
    private volatile boolean isRetryable;

    Conflicts(Scope scope) {
        this.scope = scope;
    }

    /** Returns how a local transaction has failed, as in a conflict, or null once something looks like its repeat. */
    String unrepeatedFailure() {
        return unrepeatedFailure;
    }

    void setUnrepeatedFailure(String reason) {
        if (scope.xid != null) {
            unrepeatedFailure = reason;
            if (CONFLICT.equals(reason)) {
                isRetryable = true;
            }
        }
    }

    void setUnresolved(boolean isUnresolved) {
        setUnrepeatedFailure(isUnresolved ? CONFLICT : null);
    }

    void noteInCalledService() {
        if (scope.xid != null) {
            isRetryable = true;
        }
    }

    /**
     * Whether the scope or a service that it called has met a conflict, and the scope has not got past that. Unlike
     * {@link #unrepeatedFailure}, this is no reason for a rollback, so it outlasts an error handler's reads.
     */
    boolean isRetryable() {
        return isRetryable;
    }

    /** After a retry or a write, an earlier conflict no longer explains a failure. */
    void noteProgress() {
        if (scope.rollBackReason() == null) {
            isRetryable = false;
        }
    }

    /** Called when the scope's code has succeeded. */
    void check() {
        String failure = unrepeatedFailure;
        if (failure != null && scope.rollBackReason() == null) {
            scope.rollBackOnly(failure);
        }
    }
}
