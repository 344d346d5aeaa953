package accede;

import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/**
 * The tasks to which a framework has given a scope, although nobody may wait for them, such as one that writes a log.
 * Whether such a task has begun when the scope ends is a matter of chance, which must not decide the transaction. So
 * the scope waits for a connection or a call that is in use, and all further work is {@link LateWork}.
 */
final class DetachedTasks {
    private static final Duration PATIENCE = Duration.ofSeconds(5);
    /** Those of the scope that the current thread's task was given. */
    private static final ThreadLocal<DetachedTasks> CURRENT = new ThreadLocal<>();

    private final Map<PendingWork, Thread> work = new HashMap<>();
    private boolean isEnding;

    <T, E extends Exception> T run(Work<T, E> task) throws E {
        DetachedTasks outer = CURRENT.get();
        CURRENT.set(this);
        try {
            return task.run();
        } finally {
            CURRENT.set(outer);
        }
    }

    /** Whether the current thread runs such a task, and the scope accepts no more of its work. */
    boolean isTooLate() {
        if (CURRENT.get() != this) {
            return false;
        }
        synchronized (this) {
            return isEnding && !work.containsValue(Thread.currentThread());
        }
    }

    /** Notes the current thread's work, if it runs such a task. Returns false if that {@link #isTooLate}. */
    synchronized boolean admit(PendingWork item) {
        boolean isInTime = !isTooLate();
        if (isInTime && CURRENT.get() == this) {
            work.put(item, Thread.currentThread());
        }
        return isInTime;
    }

    synchronized void release(PendingWork item) {
        if (work.remove(item) != null) {
            notifyAll();
        }
    }

    /** Waits for the work of other threads. What remains afterward is pending, like any other work. */
    synchronized void drain() {
        isEnding = true;
        long end = System.nanoTime() + PATIENCE.toNanos();
        try {
            while (work.values().stream().anyMatch(thread -> thread != Thread.currentThread())
                    && end - System.nanoTime() > 0) {
                TimeUnit.NANOSECONDS.timedWait(this, end - System.nanoTime());
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
        }
    }
}
