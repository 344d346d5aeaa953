package accede;

import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;

/**
 * Keeps actions and sagas from running inside an older local transaction. That is no part of their global
 * transaction, so it could still roll back after they have taken effect.
 */
final class EnclosingWrites {
    private static final ThreadLocal<Set<Checkout>> USED =
            ThreadLocal.withInitial(() -> Collections.newSetFromMap(new WeakHashMap<>()));

    private EnclosingWrites() {
    }

    /** Called before each statement, and when auto-commit is turned off. */
    static void noteUse(Checkout checkout) {
        Set<Checkout> used = USED.get();
        used.removeIf(other -> other != checkout && !other.hasBegun());
        used.add(checkout);
    }

    /**
     * Checks the current thread, for a global transaction that began at this value of {@link System#nanoTime}, when
     * these sessions had changes.
     */
    static void refuse(String subject, long beganAt, List<OrmSessions.Session> changed) {
        if (changed.stream().anyMatch(OrmSessions.Session::holdsBackWrites)
                || USED.get().stream().anyMatch(checkout -> checkout.enclosesWithWrite(beganAt))) {
            throw new IllegalStateException(subject + " did not run, because a local transaction that began before its"
                    + " global one has written, and could still roll back afterwards; put @GlobalTransaction outside"
                    + " @Transactional, or commit that write first, inside XidContext.local");
        }
        // It may write later, or a library may be holding its writes back, as MyBatis's batch executor does.
        if (USED.get().stream().anyMatch(checkout -> checkout.encloses(beganAt))) {
            throw new IllegalStateException(subject + " was called inside a local transaction that began before its"
                    + " global one, and could still fail afterwards; put @GlobalTransaction outside @Transactional");
        }
    }
}
