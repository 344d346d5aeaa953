package accede;

import java.util.Map;

/** The coordinator's answer about a transaction. */
record Answer(Map<String, String> fields) {
    Outcome outcome() {
        return switch (fields.getOrDefault("decision", "")) {
            case "DECISION_COMMIT" -> Outcome.COMMITTED;
            case "DECISION_ROLL_BACK" -> Outcome.ROLLED_BACK;
            default -> Outcome.ACTIVE;
        };
    }

    boolean isUndone() {
        return "STATUS_ROLLED_BACK".equals(fields.get("status"));
    }

    boolean isStuck() {
        return "STATUS_STUCK".equals(fields.get("status"));
    }

    /** Whether it has committed, but the rows of a held session are not visible yet. */
    boolean isHidden() {
        return "true".equals(fields.get("hidden"));
    }

    boolean isRetryable() {
        return "true".equals(fields.get("retryable"));
    }

    RolledBackException asException(Xid xid) {
        return new RolledBackException(xid, fields.getOrDefault("code", ""), fields.getOrDefault("detail", ""),
                isRetryable());
    }
}
