package accede.spring;

import java.util.HashMap;
import java.util.Map;
import org.springframework.orm.jpa.EntityManagerHolder;
import org.springframework.transaction.support.TransactionSynchronizationManager;
import org.springframework.util.ClassUtils;

/**
 * Runs the hooks that have waited for a local commit without an XID. Spring keeps a transaction bound to its thread for
 * a while after the commit. A hook's writes would join it there, and never be committed.
 */
final class CommitHooks {
    private static final ClassLoader LOADER = CommitHooks.class.getClassLoader();
    private static final boolean HAS_TRANSACTIONS =
            ClassUtils.isPresent("org.springframework.transaction.TransactionManager", LOADER);
    private static final boolean HAS_JPA =
            ClassUtils.isPresent("org.springframework.orm.jpa.EntityManagerHolder", LOADER);

    private CommitHooks() {
    }

    /** Returns false if there is no entity manager. Spring then unbinds the connection before it closes that. */
    static boolean schedule(Runnable hooks) {
        if (!HAS_TRANSACTIONS || !TransactionSynchronizationManager.isActualTransactionActive()) {
            DynamicRouter.runApart(hooks);
            return true;
        }
        return HAS_JPA && InSession.register(hooks);
    }

    /** Open-in-view keeps its connection, so the hooks borrow its session instead of waiting for a second one. */
    private record InSession(Runnable hooks, Map<Object, Object> sessions) implements LocalSynchronization {
        static boolean register(Runnable hooks) {
            Map<Object, Object> sessions = new HashMap<>(TransactionSynchronizationManager.getResourceMap());
            sessions.values().removeIf(resource -> !(resource instanceof EntityManagerHolder));
            if (sessions.isEmpty() || !TransactionSynchronizationManager.isSynchronizationActive()) {
                return false;
            }
            TransactionSynchronizationManager.registerSynchronization(new InSession(hooks, sessions));
            return true;
        }

        @Override
        public void afterCompletion(int status) {
            HandlerTransactions.apart(() -> {
                try {
                    sessions.forEach((factory, holder) -> lend(factory, (EntityManagerHolder) holder));
                    hooks.run();
                    return null;
                } finally {
                    sessions.keySet().forEach(TransactionSynchronizationManager::unbindResourceIfPossible);
                }
            });
        }

        /** {@code HibernateTransactionManager} accepts only its own subclass of the holder. */
        private static void lend(Object factory, EntityManagerHolder holder) {
            var session = holder.getEntityManager();
            boolean isIdle = session.isOpen() && !session.isJoinedToTransaction();
            if (isIdle && holder.getClass() == EntityManagerHolder.class) {
                TransactionSynchronizationManager.bindResource(factory, new EntityManagerHolder(session));
            }
        }
    }
}
