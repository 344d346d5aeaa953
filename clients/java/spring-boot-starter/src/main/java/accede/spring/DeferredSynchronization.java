package accede.spring;

import accede.OutcomeUnknownException;
import accede.TransactionObservers;
import accede.XidContext;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.stream.Stream;
import org.springframework.transaction.support.ResourceHolderSynchronization;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/** Tells a synchronization of the global outcome instead of the local commit. */
final class DeferredSynchronization implements LocalSynchronization {
    private static final String LISTENERS = "org.springframework.transaction.event.";
    /** Applications that began as a copy of spring-petclinic. */
    private static final String SAMPLES = "org.springframework.samples.";
    /** Their synchronizations release connections and sessions, which cannot wait. */
    private static final List<String> LIBRARIES = List.of("org.springframework.", "org.hibernate.", "org.mybatis.",
            "org.jooq.", "org.jdbi.", "org.jetbrains.exposed.", "org.quartz.", "org.redisson.", "com.baomidou.");

    private final TransactionSynchronization target;
    /** What a local commit amounts to. It is no commit once the global transaction has failed. */
    private final int statusAfterCommit;

    private DeferredSynchronization(TransactionSynchronization target, int statusAfterCommit) {
        this.target = target;
        this.statusAfterCommit = statusAfterCommit;
    }

    /** Replaces the synchronizations of the thread's local transaction. It is safe to repeat. */
    static void replaceAll() {
        if (XidContext.current().isEmpty() || !TransactionSynchronizationManager.isSynchronizationActive()) {
            return;
        }
        replace(DeferredSynchronization::shouldWait, STATUS_COMMITTED);
    }

    /**
     * Returns what to do if the global transaction that begins now fails. An enclosing local transaction may still
     * commit, which the synchronizations that were registered in the meantime must not take for their own commit.
     */
    static Consumer<Throwable> cancellingOnFailure() {
        if (!TransactionSynchronizationManager.isSynchronizationActive()) {
            return failure -> { };
        }
        var earlier = Collections.newSetFromMap(new IdentityHashMap<>());
        TransactionSynchronizationManager.getSynchronizations().forEach(each -> earlier.add(targetOf(each)));
        return failure -> {
            // The global transaction's own code may have ended the local one.
            if (TransactionSynchronizationManager.isSynchronizationActive()) {
                replace(each -> !earlier.contains(targetOf(each)) && shouldWait(targetOf(each)),
                        failure instanceof OutcomeUnknownException ? STATUS_UNKNOWN : STATUS_ROLLED_BACK);
            }
        };
    }

    private static void replace(Predicate<TransactionSynchronization> isChosen, int statusAfterCommit) {
        List<TransactionSynchronization> all = TransactionSynchronizationManager.getSynchronizations();
        if (all.stream().anyMatch(isChosen)) {
            TransactionSynchronizationManager.clearSynchronization();
            TransactionSynchronizationManager.initSynchronization();
            all.stream()
                    .map(each -> isChosen.test(each)
                            ? new DeferredSynchronization(targetOf(each), statusAfterCommit) : each)
                    .forEach(TransactionSynchronizationManager::registerSynchronization);
        }
    }

    private static TransactionSynchronization targetOf(TransactionSynchronization synchronization) {
        return synchronization instanceof DeferredSynchronization deferred ? deferred.target : synchronization;
    }

    private static boolean shouldWait(TransactionSynchronization synchronization) {
        String name = synchronization.getClass().getName();
        boolean isApplications = name.startsWith(SAMPLES) || LIBRARIES.stream().noneMatch(name::startsWith);
        return name.startsWith(LISTENERS) || isApplications
                && Stream.of(LocalSynchronization.class, ResourceHolderSynchronization.class)
                        .noneMatch(type -> type.isInstance(synchronization));
    }

    @Override
    public void afterCompletion(int localStatus) {
        int status = localStatus == STATUS_COMMITTED ? statusAfterCommit : localStatus;
        if (status != STATUS_COMMITTED) {
            target.afterCompletion(status);
            return;
        }
        TransactionObservers.afterGlobalCommit(() -> {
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
