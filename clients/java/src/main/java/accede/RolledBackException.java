package accede;

/** The transaction was rolled back. All its writes are or will be undone. */
public final class RolledBackException extends AccedeException {
    private static final long serialVersionUID = 1;

    private final Xid xid;
    private final String reason;
    private final String detail;
    private final boolean isRetryable;

    RolledBackException(Xid xid, String reason, String detail, boolean isRetryable) {
        super("transaction " + xid + " was rolled back: " + describe(reason)
                + (detail.isEmpty() ? "" : " (" + detail + ")"), null);
        this.xid = xid;
        this.reason = reason;
        this.detail = detail;
        this.isRetryable = isRetryable;
    }

    static RolledBackException requested(Xid xid, String detail, boolean isRetryable) {
        return new RolledBackException(xid, "REQUESTED", detail, isRetryable);
    }

    private static String describe(String reason) {
        return switch (reason) {
            case "REQUESTED" -> "the application requested it";
            case "TIMED_OUT" -> "it timed out before a decision";
            case "BRANCH_UNFINISHED" -> "a branch never reported its local commit";
            case "LEASE_ENDED" -> "the process that began it died or was disconnected";
            case "LOCAL_COMMIT_UNKNOWN" -> "a service could not determine whether its local commit succeeded";
            case "STEP_FAILED" -> "a step of its saga failed";
            case "BRANCH_FAILED" -> "a branch could be neither prepared nor committed";
            case "LOCK_LOST" -> "a named lock under which it began was released or lost";
            case "", "CODE_UNSPECIFIED" -> "the coordinator gave no reason";
            default -> reason;
        };
    }

    /** Returns the transaction's XID. */
    public Xid xid() {
        return xid;
    }

    /** Returns a code of the protocol, such as {@code TIMED_OUT} or {@code REQUESTED}. */
    public String code() {
        return reason;
    }

    /** Returns the same as {@link #code}. */
    public String reason() {
        return reason;
    }

    /** Returns the explanation, which may be empty. */
    public String detail() {
        return detail;
    }

    /** Returns whether the cause was a deadlock or a serialization failure; see {@link Accede#withRetries}. */
    public boolean isRetryable() {
        return isRetryable;
    }
}
