package accede.spring;

import accede.XidContext;
import java.util.List;
import java.util.stream.Stream;
import org.springframework.transaction.support.ResourceHolderSynchronization;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Tells a synchronization of the global outcome instead of the local commit. */
final class DeferredSynchronization implements LocalSynchronization {
    private static final String LISTENERS = "org.springframework.transaction.event.";
    /** Their synchronizations release connections and sessions, which cannot wait. */
    private static final List<String> LIBRARIES = List.of("org.springframework.", "org.hibernate.", "org.mybatis.",
            "org.jooq.", "org.jdbi.", "org.jetbrains.exposed.", "org.quartz.", "org.redisson.", "com.baomidou.");

    private final TransactionSynchronization target;

    private DeferredSynchronization(TransactionSynchronization target) {
        this.target = target;
    }

    /** Replaces the synchronizations of the thread's local transaction. It is safe to repeat. */
    static void replaceAll() {
        if (XidContext.current().isEmpty() || !TransactionSynchronizationManager.isSynchronizationActive()) {
            return;
        }
        List<TransactionSynchronization> all = TransactionSynchronizationManager.getSynchronizations();
        if (all.stream().anyMatch(DeferredSynchronization::shouldWait)) {
            TransactionSynchronizationManager.clearSynchronization();
            TransactionSynchronizationManager.initSynchronization();
            all.stream().map(each -> shouldWait(each) ? new DeferredSynchronization(each) : each)
                    .forEach(TransactionSynchronizationManager::registerSynchronization);
        }
    }

    private static boolean shouldWait(TransactionSynchronization synchronization) {
        String name = synchronization.getClass().getName();
        return name.startsWith(LISTENERS) || LIBRARIES.stream().noneMatch(name::startsWith)
                && Stream.of(LocalSynchronization.class, ResourceHolderSynchronization.class)
                        .noneMatch(type -> type.isInstance(synchronization));
    }

    @Override
    public void afterCompletion(int status) {
        if (status != STATUS_COMMITTED) {
            target.afterCompletion(status);
            return;
        }
        XidContext.afterCommit(() -> {
            try {
                target.afterCommit();
            } finally {
                target.afterCompletion(STATUS_COMMITTED);
            }
        });
        XidContext.afterRollback(() -> target.afterCompletion(STATUS_ROLLED_BACK));
    }

    @Override
    public int getOrder() {
        return target.getOrder();
    }

    @Override
    public void suspend() {
        target.suspend();
    }

    @Override
    public void resume() {
        target.resume();
    }

    @Override
    public void flush() {
        target.flush();
    }

    @Override
    public void savepoint(Object savepoint) {
        target.savepoint(savepoint);
    }

    @Override
    public void savepointRollback(Object savepoint) {
        target.savepointRollback(savepoint);
    }

    @Override
    public void beforeCommit(boolean isReadOnly) {
        target.beforeCommit(isReadOnly);
    }

    @Override
    public void beforeCompletion() {
        target.beforeCompletion();
    }
}
