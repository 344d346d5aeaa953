package accede;

import java.lang.System.Logger.Level;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;

/** The transaction of the current thread: what code inside it can ask for, and ways to pass it to other threads. */
public final class XidContext {
    private static final System.Logger LOG = System.getLogger(XidContext.class.getName());
    private static final TaskLocal<Scope> CURRENT = new TaskLocal<>();

    private XidContext() {
    }

    /** Returns the XID of the current thread's transaction, if there is one. */
    public static Optional<Xid> current() {
        return Optional.ofNullable(scope().xid);
    }

    /**
     * Returns the headers that make a request part of the current transaction, or none outside a transaction. A task
     * that has outlived its transaction's code first waits for the decision.
     */
    public static Map<String, String> outgoingHeaders() {
        return Headers.write(awaitScope());
    }

    /**
     * Runs the work in the given transaction, or in none if {@code xid} is null.
     *
     * @throws RolledBackException if the work returned after {@link #rollBackOnly} or before an inner transaction
     *     in another thread, and no enclosing call or request can report that
     */
    public static <T, E extends Exception> T with(Xid xid, Work<T, E> work) throws E {
        Scope outer = ownScope();
        boolean isInside = xid != null && xid.equals(outer.xid) && !outer.isOver();
        Scope known = xid == null ? Scope.NONE : isInside ? outer : Transaction.scopeOf(xid);
        if (known != null) {
            return in(known, work);
        }
        Scope scope = Scope.borrowing(xid, outer.client);
        T value;
        String objection;
        try {
            value = in(scope, work);
            scope.conflicts.check();
        } finally {
            scope.finishUnchecked();
            // The caller may still wait for that thread before it decides.
            scope.describePending(InnerTransaction.class).ifPresent(scope::rollBackOnly);
            scope.end();
            OutcomePoller.watch(scope);
            objection = scope.rollBackReason();
            if (objection != null) {
                Accede.orDefault(scope.client).tryRollBack(xid, objection);
            }
        }
        if (objection != null) {
            throw RolledBackException.requested(xid, objection, false);
        }
        return value;
    }

    /** Runs the action in the given transaction, or in none if {@code xid} is null. */
    public static <E extends Exception> void with(Xid xid, Action<E> action) throws E {
        with(xid, action.asWork());
    }

    /** Runs the work outside any transaction, as if the XID were lost. For writes, use {@link #local(Work)}. */
    public static <T, E extends Exception> T suspend(Work<T, E> work) throws E {
        return with(null, work);
    }

    /** Runs the action outside any transaction, as if the XID were lost. For writes, use {@link #local(Action)}. */
    public static <E extends Exception> void suspend(Action<E> action) throws E {
        with(null, action);
    }

    /**
     * Runs work whose writes belong to no global transaction, so they survive the rollback of the caller's, which
     * resumes afterward. Their commit waits for rows that are undecided.
     */
    public static <T, E extends Exception> T local(Work<T, E> work) throws E {
        return in(scope().local(), work);
    }

    /** Runs an action whose writes belong to no global transaction. */
    public static <E extends Exception> void local(Action<E> action) throws E {
        local(action.asWork());
    }

    /**
     * Runs work that nothing else gives a context, such as a scheduled job or a queue's worker. Without a context, it
     * runs as in {@link #local(Work)}. Any context is kept, so a job that is called inside a transaction joins it.
     */
    public static <T, E extends Exception> T job(Work<T, E> work) throws E {
        return ownScope() == Scope.NONE ? in(Scope.ofJob(), work) : work.run();
    }

    /** Runs the action in the current context, or else as in {@link #local(Action)}. */
    public static <E extends Exception> void job(Action<E> action) throws E {
        job(action.asWork());
    }

    /**
     * Runs the work, and again after SQLSTATE 40001 or 40P01, until the transaction's deadline, or for ten seconds
     * without one. The work must begin and end its own local transaction, and call no action and nothing that may
     * write, or it is not repeated. Neither is an attempt that has committed a write to the global transaction.
     */
    public static <T, E extends Exception> T retry(Work<T, E> work) throws E {
        return Retry.run(work);
    }

    /** Runs the action, and again after SQLSTATE 40001 or 40P01. */
    public static <E extends Exception> void retry(Action<E> action) throws E {
        retry(action.asWork());
    }

    /**
     * Makes the transaction roll back even if its code returns. A called service then responds with 424. The first
     * reason wins.
     *
     * @throws IllegalStateException outside a transaction
     */
    public static void rollBackOnly(String reason) {
        Scope scope = scope();
        if (scope.xid == null) {
            throw new IllegalStateException("rollBackOnly was called outside a transaction; check that this thread"
                    + " has not lost it");
        }
        rollBackOnly(scope, Objects.requireNonNull(reason));
    }

    static void rollBackOnly(Scope scope, String reason) {
        boolean isNew = scope.rollBackReason() == null;
        scope.rollBackOnly(reason);
        if (isNew && scope.isFinished() && !scope.isBorrowed) {
            LOG.log(Level.ERROR, "transaction {0} was asked to roll back after its code had returned or its request"
                    + " had responded, which may be too late: {1}", scope.xid, reason);
        }
    }

    /**
     * Declares that the writes of the current request are idempotent, so that its failure after a write does not roll
     * the transaction back. {@link #rollBackOnly} and pending work still do. It does nothing outside a request under
     * an XID.
     */
    public static void safeToRepeat() {
        Scope scope = scope();
        if (scope.isServingTransaction()) {
            scope.noteSafeToRepeat();
        }
    }

    /**
     * Runs the action once the transaction has committed, or at once outside a transaction. It runs as in
     * {@link #local(Action)}, and its errors are only logged. A crash loses it; {@link Messages#publish} does not.
     * If the thread's only open local transaction has written, the action also waits for that, and is dropped if that
     * or the enclosing savepoint rolls back.
     *
     * @throws IllegalStateException if 10,000 hooks are waiting in this process, which makes the transaction roll back
     */
    public static void afterCommit(Action<?> action) {
        Scope scope = scope();
        Hook.register(scope, Outcome.COMMITTED, action, LocalHooks.ofWritingTransaction(scope));
    }

    /** Like {@link #afterCommit}, for a rollback. Outside a transaction, the action never runs. */
    public static void afterRollback(Action<?> action) {
        Hook.register(scope(), Outcome.ROLLED_BACK, action, null);
    }

    /** Returns a task that runs in the caller's current transaction, or in none, on any thread. */
    public static Runnable carry(Runnable task) {
        Snapshot context = capture();
        Action<RuntimeException> action = task::run;
        return () -> context.run(action.asWork());
    }

    /** Returns a task that runs in the caller's current transaction, or in none, on any thread. */
    public static <T> Callable<T> carry(Callable<T> task) {
        Snapshot context = capture();
        return () -> context.run(task::call);
    }

    /** Wraps a pool so that each task runs in the transaction of the thread that submits it. */
    public static ExecutorService propagating(ExecutorService pool) {
        return new PropagatingExecutor(pool);
    }

    /**
     * Returns an executor whose tasks all run in the caller's current transaction. Use it for the stages of a
     * {@link java.util.concurrent.CompletableFuture}, which are submitted by whichever thread completes the one before.
     */
    public static Executor pinned(Executor executor) {
        Snapshot context = capture();
        return task -> context.run(() -> {
            executor.execute(carry(task));
            return null;
        });
    }

    /** Returns the current thread's context, for a framework that has callbacks before and after a task. */
    public static Snapshot capture() {
        Scope scope = ownScope();
        return new Snapshot(scope == Scope.NONE && BackgroundJobs.isRunning() ? Scope.ofJob() : scope,
                HeldLock.current(), Effects.current());
    }

    /** Returns the scope that the thread was given, even if its transaction has committed since. */
    static Scope ownScope() {
        return Objects.requireNonNullElse(CURRENT.get(), Scope.NONE);
    }

    /** Returns the scope in which the thread acts. */
    static Scope scope() {
        return ownScope().late.effectiveScope();
    }

    /** Like {@link #scope}, but {@link LateWork} first waits for its decision. */
    static Scope awaitScope() {
        return ownScope().late.await();
    }

    static <T, E extends Exception> T in(Scope scope, Work<T, E> work) throws E {
        Scope outer = swap(scope);
        try {
            return work.run();
        } finally {
            swap(outer);
        }
    }

    /** Sets the current thread's scope, and returns the previous one, which the caller must restore. */
    static Scope swap(Scope scope) {
        Scope outer = ownScope();
        CURRENT.set(scope == Scope.NONE ? null : scope);
        return outer;
    }

    /** A thread's context at one moment: its transaction, and the named lock under which it begins others. */
    public static final class Snapshot {
        private final Scope scope;
        private final HeldLock lock;
        private final Effects effects;

        private Snapshot(Scope scope, HeldLock lock, Effects effects) {
            this.scope = scope;
            this.lock = lock;
            this.effects = effects;
        }

        /** Whether the thread had no context: it was in no transaction, request, job or {@code local}. */
        public boolean isEmpty() {
            return scope == Scope.NONE;
        }

        /** Keeps this context usable for a task that runs after the coordinator has forgotten its transaction. */
        public void rememberOutcome() {
            scope.late.learnEarly();
        }

        /** Makes this the current thread's context. Returns the previous one, which the caller must install again. */
        public Snapshot install() {
            return new Snapshot(swap(scope), HeldLock.swap(lock), Effects.swap(effects));
        }

        private <T, E extends Exception> T run(Work<T, E> work) throws E {
            Snapshot outer = install();
            try {
                return Origin.asTask(work);
            } finally {
                outer.install();
            }
        }
    }
}
