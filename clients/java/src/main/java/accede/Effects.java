package accede;

import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;

/**
 * The global transactions in which one attempt of {@link Retry}, or a task of it, has called an action, a saga or a
 * service that may write, or has committed a write. Only their rollback takes that back, so another attempt would add
 * to it.
 */
final class Effects {
    private static final String REPEATED = "retry cannot repeat an attempt that has called an action, a saga or"
            + " another service; call those outside retry";
    private static final String REPEATED_WRITE = "retry cannot repeat an attempt that has committed a write; give each"
            + " local transaction its own retry";
    private static final TaskLocal<Effects> CURRENT = new TaskLocal<>();

    private final Effects outer = CURRENT.get();
    /** For each, why the attempt must not be repeated. */
    private final Map<Xid, String> transactions = new ConcurrentHashMap<>();
    /** The transaction in which another attempt may follow this one, once this has ended in a conflict. */
    private volatile Xid repeatedIn;

    /** Returns null outside an attempt. */
    static Effects current() {
        return CURRENT.get();
    }

    /** Sets those of the current thread, and returns the previous ones, which the caller must restore. */
    static Effects swap(Effects next) {
        Effects previous = CURRENT.get();
        CURRENT.set(next);
        return previous;
    }

    /** Makes the scope rollback-only if the caller is a task left over from an attempt that is being repeated. */
    static void note(Scope scope) {
        note(scope, REPEATED);
    }

    static void noteCommittedWrite(Scope scope) {
        note(scope, REPEATED_WRITE);
    }

    private static void note(Scope scope, String objection) {
        for (Effects attempt = CURRENT.get(); scope.xid != null && attempt != null; attempt = attempt.outer) {
            attempt.transactions.putIfAbsent(scope.xid, objection);
            if (scope.xid.equals(attempt.repeatedIn)) {
                XidContext.rollBackOnly(scope, objection);
            }
        }
    }

    /** Does nothing for null. */
    static void note(Xid xid) {
        for (Effects attempt = CURRENT.get(); xid != null && attempt != null; attempt = attempt.outer) {
            attempt.transactions.putIfAbsent(xid, REPEATED);
        }
    }

    static void noteRollBack(Xid xid) {
        for (Effects attempt = CURRENT.get(); attempt != null; attempt = attempt.outer) {
            attempt.transactions.remove(xid);
        }
    }

    /** Ends the attempt after a conflict in this transaction, or in none. Returns what forbids a repeat, or null. */
    String end(Xid xid) {
        // First, so that a task either sees this or is seen.
        repeatedIn = xid;
        return transactions.values().stream().findAny().orElse(null);
    }
}
