package accede;

import java.util.ArrayList;
import java.util.List;

/** The local transactions and ORM sessions that one request or job has open, in any of its threads. */
final class LocalWork {
    private final List<Checkout> checkouts = new ArrayList<>();
    private final List<OrmSessions.Session> sessions = new ArrayList<>();

    /** The filters around the middleware belong to the same request. */
    static LocalWork ofRequest() {
        LocalWork outer = XidContext.ownScope().localWork();
        return outer != null ? outer : new LocalWork();
    }

    /** A framework's job gets its scope only when it starts a task, and may have written by then. */
    static LocalWork ofJob() {
        var work = new LocalWork();
        work.checkouts.addAll(EnclosingWrites.openInThread());
        work.sessions.addAll(OrmSessions.all());
        return work;
    }

    synchronized void add(Checkout checkout) {
        checkouts.removeIf(other -> other == checkout || !other.local.hasBegun());
        checkouts.add(checkout);
    }

    synchronized void add(OrmSessions.Session session) {
        sessions.removeIf(other -> !other.isOpen());
        sessions.add(session);
    }

    synchronized List<Checkout> checkouts() {
        return List.copyOf(checkouts);
    }

    synchronized List<OrmSessions.Session> sessions() {
        return List.copyOf(sessions);
    }
}
