package accede;

import java.lang.ref.WeakReference;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.function.Predicate;
import org.hibernate.event.spi.EventSource;

/** One thread's use of a Hibernate session. Only that thread may look at the session's entities. */
final class HibernateSession implements OrmSessions.Session {
    private final WeakReference<EventSource> reference;
    private final Thread user = Thread.currentThread();
    private final PendingWork flushed = new Changes(session -> true);

    HibernateSession(EventSource session) {
        reference = new WeakReference<>(session);
    }

    private boolean isOpenAnd(Predicate<EventSource> condition) {
        EventSource session = reference.get();
        try {
            return session != null && session.isOpen() && condition.test(session);
        } catch (RuntimeException cannotTell) {
            return session.isOpen();
        }
    }

    @Override
    public boolean isOpen() {
        return isOpenAnd(session -> true);
    }

    /**
     * Outside a local transaction, as with open-in-view, a changed entity is not on its way to the database. Some
     * entities also count as changed forever, because an attribute's type has no {@code equals}.
     */
    @Override
    public boolean hasChanges() {
        return isOpenAnd(session -> session.isTransactionInProgress()
                ? session.isDirty() : session.getActionQueue().hasAnyQueuedActions());
    }

    @Override
    public boolean isInTransaction() {
        return Thread.currentThread() == user && isOpenAnd(EventSource::isTransactionInProgress);
    }

    @Override
    public Checkout awaitingFlush() {
        EventSource session = reference.get();
        try {
            if (session == null || !session.isOpen() || !session.isTransactionInProgress()) {
                return null;
            }
            var link = session.getJdbcCoordinator().getLogicalConnection();
            boolean hasChanges = session.getActionQueue().hasAnyQueuedActions() || mayInspect() && session.isDirty();
            if (!hasChanges || Thread.currentThread() != user && !link.isPhysicallyConnected()) {
                return null;
            }
            Connection connection = link.getPhysicalConnection();
            return connection.isWrapperFor(Checkout.class) ? connection.unwrap(Checkout.class) : null;
        } catch (SQLException | RuntimeException cannotTell) {
            return null;
        }
    }

    /** Before Hibernate 7, {@code isDirty} runs half a flush, which must not happen inside an entity's callback. */
    private boolean mayInspect() {
        return Thread.currentThread() == user && StackWalker.getInstance()
                .walk(frames -> frames.noneMatch(frame -> frame.getClassName().startsWith("org.hibernate.event.")));
    }

    @Override
    public String describe() {
        if (Thread.currentThread() != user) {
            return isOpenAnd(EventSource::isTransactionInProgress)
                    ? "a Hibernate transaction was still open in thread " + userName() + "; wait for that thread"
                    : null;
        }
        return hasChanges() ? "a Hibernate session still had changes that were not flushed; begin and commit the"
                + " local transaction inside the global one, and do not call transaction inside @Transactional" : null;
    }

    /** A virtual thread has no name by default. */
    private String userName() {
        return user.getName().isEmpty() ? "#" + user.threadId() : user.getName();
    }

    @Override
    public PendingWork laterChanges(boolean isNew) {
        EventSource session = reference.get();
        try {
            return new Changes((isNew || session == null ? new EntityStates() : new EntityStates(session))::differFrom);
        } catch (RuntimeException cannotTell) {
            return flushed;
        }
    }

    @Override
    public PendingWork flushedChanges() {
        return flushed;
    }

    @Override
    public void abandon() {
        discardIf(session -> hasChanges());
    }

    /** Otherwise a caller that catches the error would flush the changes as ordinary writes. */
    private void discardIf(Predicate<EventSource> isAffected) {
        EventSource session = reference.get();
        if (Thread.currentThread() != user || session == null || !isOpenAnd(isAffected)) {
            return;
        }
        try {
            if (session.isTransactionInProgress()) {
                session.markForRollbackOnly();
            }
            session.clear();
        } catch (RuntimeException broken) {
            // Such a session cannot flush either, and its error must not stop the rollback.
        }
    }

    /** Changes that do not prevent a commit, but must not outlive a rollback. */
    private final class Changes implements PendingWork {
        private final Predicate<EventSource> exist;

        Changes(Predicate<EventSource> exist) {
            this.exist = exist;
        }

        @Override
        public String describe() {
            return null;
        }

        @Override
        public void abandon() {
            discardIf(exist);
        }
    }
}
