package accede;

import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;

/** The transaction of the current thread, and ways to pass it to other threads. */
public final class XidContext {
    // Not inheritable: a pool's thread would keep the XID of whichever task caused its creation.
    private static final ThreadLocal<Xid> CURRENT = new ThreadLocal<>();

    private XidContext() {
    }

    /** Returns the XID of the current thread's transaction, if there is one. */
    public static Optional<Xid> current() {
        return Optional.ofNullable(CURRENT.get());
    }

    /** Runs the work in the given transaction, or in none if {@code xid} is null. */
    public static <T, E extends Exception> T with(Xid xid, Work<T, E> work) throws E {
        Xid outer = swap(xid);
        try {
            return work.run();
        } finally {
            swap(outer);
        }
    }

    /** Runs the action in the given transaction, or in none if {@code xid} is null. */
    public static <E extends Exception> void with(Xid xid, Action<E> action) throws E {
        with(xid, action.asWork());
    }

    /** Runs the work outside any transaction. The caller's transaction resumes afterward. */
    public static <T, E extends Exception> T suspend(Work<T, E> work) throws E {
        return with(null, work);
    }

    /** Runs the action outside any transaction. The caller's transaction resumes afterward. */
    public static <E extends Exception> void suspend(Action<E> action) throws E {
        with(null, action);
    }

    /** Returns a task that runs in the caller's current transaction, or in none, on any thread. */
    public static Runnable carry(Runnable task) {
        Xid xid = CURRENT.get();
        Action<RuntimeException> action = task::run;
        return () -> with(xid, action);
    }

    /** Returns a task that runs in the caller's current transaction, or in none, on any thread. */
    public static <T> Callable<T> carry(Callable<T> task) {
        Xid xid = CURRENT.get();
        Work<T, Exception> work = task::call;
        return () -> with(xid, work);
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
        Xid xid = CURRENT.get();
        return task -> with(xid, () -> executor.execute(carry(task)));
    }

    /** Sets the current thread's XID, and returns the previous one, which the caller must restore. */
    static Xid swap(Xid xid) {
        Xid outer = CURRENT.get();
        if (xid == null) {
            CURRENT.remove();
        } else {
            CURRENT.set(xid);
        }
        return outer;
    }
}
