package accede;

import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.function.Supplier;

/** A transaction that this process has begun, and therefore ends. */
final class Transaction {
    /** Lets a thread that was handed only the XID share the owner's scope. */
    private static final Map<Xid, Scope> RUNNING = new ConcurrentHashMap<>();

    final Xid xid;
    private final Scope scope;
    private final Accede accede;
    /** Null unless the coordinator has confirmed a rollback. */
    private Answer rollback;
    /** Whether it has rolled back, and has left neither rows nor an open local transaction. */
    private boolean isUndone;
    private boolean hasKey;

    Transaction(Scope scope) {
        this.scope = scope;
        xid = scope.xid;
        accede = scope.client;
    }

    /** Returns null unless this process is running the transaction. */
    static Scope scopeOf(Xid xid) {
        return RUNNING.get(xid);
    }

    static String describe(Throwable failure) {
        return failure.getMessage() != null ? failure.getMessage() : failure.getClass().getName();
    }

    private static boolean isCancellation(Throwable failure) {
        return failure instanceof CancellationException || failure instanceof InterruptedException;
    }

    /** With a key, the request can be repeated after an older local transaction has failed. */
    void noteKey() {
        hasKey = true;
    }

    <T, E extends Exception> T run(Work<T, E> work) throws E {
        return run(work, () -> accede.requestCommit(xid, null));
    }

    <T, E extends Exception> T run(Work<T, E> work, Supplier<Answer> requestCommit) throws E {
        try {
            return runAndDecide(work, requestCommit);
        } finally {
            scope.end();
        }
    }

    private <T, E extends Exception> T runAndDecide(Work<T, E> work, Supplier<Answer> requestCommit) throws E {
        T value;
        Optional<String> objection;
        RUNNING.put(xid, scope);
        try {
            OrmSessions.watch(scope);
            value = XidContext.in(scope, work);
            if (Thread.currentThread().isInterrupted()) {
                throw new CancellationException("the thread of transaction " + xid + " was interrupted");
            }
            objection = scope.finish().or(() -> hasKey ? Optional.empty() : scope.objectToEnclosingWrites());
        } catch (Throwable failure) {
            scope.finishUnchecked();
            rollBack(describe(failure), isCancellation(failure));
            throw failure;
        } finally {
            RUNNING.remove(xid);
        }
        if (objection.isPresent()) {
            rollBack(objection.get(), false);
            throw RolledBackException.requested(xid, objection.get(), isRetryable());
        }
        commit(requestCommit);
        return value;
    }

    private void commit(Supplier<Answer> request) {
        Answer answer;
        try {
            answer = request.get();
        } catch (OutcomeUnknownException unknown) {
            abandonWork();
            OutcomePoller.watch(scope);
            throw unknown;
        }
        if (answer.outcome() == Outcome.ROLLED_BACK) {
            Effects.noteRollBack(xid);
            abandonWork();
            settle(answer, false);
            throw answer.asException(xid);
        }
        settle(answer, false);
    }

    private void abandonWork() {
        scope.work().forEach(PendingWork::abandon);
    }

    private void rollBack(String reason, boolean isCancelled) {
        Effects.noteRollBack(xid);
        abandonWork();
        accede.tryRollBack(xid, reason)
                .ifPresentOrElse(answer -> settle(answer, isCancelled), () -> OutcomePoller.watch(scope));
    }

    private void settle(Answer answer, boolean isCancelled) {
        // Before the hooks, whose own transactions may need its place in a pool.
        scope.end();
        if (answer.isHidden()) {
            OutcomePoller.watch(scope);
            return;
        }
        List<Hook> hooks = scope.takeHooks();
        if (answer.outcome() == Outcome.ROLLED_BACK) {
            rollback = answer;
            boolean mayHoldLocks = scope.work().stream().anyMatch(PendingWork::mayBlockUndo);
            isUndone = !isCancelled && !mayHoldLocks && accede.awaitUndo(xid, answer);
        }
        if (answer.outcome() == Outcome.COMMITTED || isUndone) {
            scope.late.decide(answer.outcome());
        }
        Hook.settle(xid, hooks, answer.outcome());
    }

    private boolean isRetryable() {
        return rollback != null && (rollback.isRetryable() || scope.conflicts.isRetryable());
    }

    /** Whether the work may succeed in a new transaction, after {@link #run} has thrown this. */
    boolean invitesRerun(Exception failure) {
        // An unknown outcome here is that of another transaction, which the work has run.
        boolean isCertain = isUndone && !Retry.hasCause(failure, OutcomeUnknownException.class::isInstance);
        return isCertain && !isCancellation(failure) && (isRetryable() || Retry.isConflict(failure));
    }
}
