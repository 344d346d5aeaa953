package accede;

import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.WeakHashMap;

/** The ORM sessions that each thread has used. It names no ORM's classes, because a service may have none. */
final class OrmSessions {
    /** Made by the ORM's hook. It must refer to its session only weakly. */
    interface Session extends PendingWork {
        boolean isOpen();

        boolean hasChanges();

        /** False in any thread but its own. */
        boolean isInTransaction();

        /** Whether the current thread's local transaction has writes that the database has not seen yet. */
        default boolean holdsBackWrites() {
            return isInTransaction() && hasChanges();
        }

        /** Returns the hooked connection whose local transaction has yet to get this session's changes, or null. */
        Checkout awaitingFlush();

        /** Returns work that, if it is abandoned, drops what has changed since now, or since the session was new. */
        PendingWork laterChanges(boolean isNew);

        /** Returns work that, if it is abandoned, drops the entities whose rows the undo changes. */
        PendingWork flushedChanges();
    }

    private static final ThreadLocal<Map<Object, Session>> USED = new ThreadLocal<>();

    private OrmSessions() {
    }

    /** Records that the current thread and scope use a session. */
    static void use(Object key, boolean hasWritten, Work<Session, RuntimeException> create) {
        if (USED.get() == null) {
            USED.set(new WeakHashMap<>());
        }
        Map<Object, Session> used = USED.get();
        Scope scope = XidContext.scope();
        Session session = used.get(key);
        if (session == null) {
            used.values().removeIf(other -> !other.isOpen());
            session = create.run();
            used.put(key, session);
            scope.track(session.laterChanges(true));
            if (scope.localWork() != null) {
                scope.localWork().add(session);
            }
        }
        scope.track(session);
        if (hasWritten) {
            scope.track(session.flushedChanges());
        }
    }

    /**
     * Has a new scope check this thread's sessions, because no event tells when a setter changes an entity that was
     * loaded earlier. Changes that a session already has are not the scope's pending work.
     */
    static void watch(Scope scope) {
        var changed = new ArrayList<Session>();
        for (Session session : all()) {
            if (session.isOpen()) {
                if (!session.hasChanges()) {
                    scope.track(session);
                } else if (session.isInTransaction()) {
                    changed.add(session);
                }
                scope.track(session.laterChanges(false));
            }
        }
        scope.noteEarlierChanges(changed);
    }

    /** Returns a copy of this thread's sessions, because a check may load entities. */
    static List<Session> all() {
        return USED.get() == null ? List.of() : List.copyOf(USED.get().values());
    }
}
