package accede;

import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.WeakHashMap;
import java.util.stream.Stream;

/**
 * Keeps actions, sagas and global commits from taking effect inside an older local transaction. That is no part of
 * their global transaction, so it could still roll back afterwards.
 */
final class EnclosingWrites {
    private static final ThreadLocal<Set<Checkout>> USED =
            ThreadLocal.withInitial(() -> Collections.newSetFromMap(new WeakHashMap<>()));

    private EnclosingWrites() {
    }

    /** Called before each statement, and when auto-commit is turned off. */
    static void noteUse(Checkout checkout) {
        Set<Checkout> used = USED.get();
        used.removeIf(other -> other != checkout && !other.local.hasBegun());
        used.add(checkout);
    }

    static List<Checkout> openInThread() {
        return USED.get().stream().filter(each -> each.local.hasBegun() && each.local.isInThread()).toList();
    }

    /**
     * Returns why a global transaction that has written must not commit. It asks no database unless an older local
     * transaction is open.
     *
     * @param work that of its request or job, or null
     */
    static Optional<String> objectToCommit(LocalWork work, long beganAt, List<OrmSessions.Session> changed) {
        Set<Checkout> older = new HashSet<>(openInThread());
        if (work != null) {
            // A task that is still running in another thread works beside the transaction, not around it.
            work.checkouts().stream().filter(each -> !each.local.origin().isInRunningTask()).forEach(older::add);
        }
        older.removeIf(checkout -> !checkout.local.hadBegunAt(beganAt) || !mayEnclose(checkout, work));
        boolean hasWritten = older.stream().anyMatch(Checkout::mayHaveOpenWrite)
                || holdingBackWrites(changed).anyMatch(checkout -> mayEnclose(checkout, work))
                || work != null && !older.isEmpty() && holdingBackWrites(work.sessions()).anyMatch(older::contains);
        return !hasWritten ? Optional.empty() : Optional.of("a local transaction that began before the global one has"
                + " written, and could still roll back after the global commit; begin the global transaction first,"
                + " as with @GlobalTransaction outside @Transactional, or give it an idempotency key. To claim a job,"
                + " begin that local transaction inside XidContext.local");
    }

    private static boolean mayEnclose(Checkout checkout, LocalWork work) {
        Origin origin = checkout.local.origin();
        return !origin.isIndependent() && origin.mayBelongTo(work) && !checkout.wrapsTest();
    }

    /** Returns the connections for whose local transactions these sessions have unflushed changes. */
    static Stream<Checkout> holdingBackWrites(List<OrmSessions.Session> sessions) {
        return sessions.stream().map(OrmSessions.Session::awaitingFlush).filter(Objects::nonNull);
    }

    /**
     * Checks the current thread, for a global transaction that began at this value of {@link System#nanoTime}, when
     * these sessions had changes.
     */
    static void refuse(String subject, long beganAt, List<OrmSessions.Session> changed) {
        List<Checkout> older = openInThread().stream().filter(checkout -> checkout.local.hadBegunAt(beganAt)).toList();
        if (changed.stream().anyMatch(OrmSessions.Session::holdsBackWrites)
                || older.stream().anyMatch(each -> each.local.wasOpenAt(beganAt) && each.mayHaveOpenWrite())) {
            throw new IllegalStateException(subject + " did not run, because a local transaction that began before its"
                    + " global one has written, and could still roll back afterwards; put @GlobalTransaction outside"
                    + " @Transactional, or commit that write first, inside XidContext.local");
        }
        // It may write later, or a library may be holding its writes back, as MyBatis's batch executor does.
        if (!older.isEmpty()) {
            throw new IllegalStateException(subject + " was called inside a local transaction that began before its"
                    + " global one, and could still fail afterwards; put @GlobalTransaction outside @Transactional");
        }
    }
}
