package accede;

import java.util.HashMap;
import java.util.Map;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.ForkJoinWorkerThread;

/**
 * A thread's value, which is hidden from tasks that merely borrow the thread.
 *
 * <p>While a worker of a {@link ForkJoinPool} waits for a {@code CompletableFuture}, as in {@code HttpClient.send}, it
 * runs other asynchronous tasks on top of its own stack. With a plain {@link ThreadLocal}, those would join the
 * waiting task's transaction.
 */
final class TaskLocal<T> {
    // Not inheritable: a pool's thread would keep the value of whichever task caused its creation.
    private final ThreadLocal<T> ofThread = new ThreadLocal<>();
    /** A worker's values, by the number of tasks that wait below their own. */
    private final ThreadLocal<Map<Long, T>> ofWorker = ThreadLocal.withInitial(HashMap::new);

    /** Returns null if there is no value. */
    T get() {
        if (!isWorker()) {
            return ofThread.get();
        }
        Map<Long, T> values = ofWorker.get();
        return values.isEmpty() ? null : values.get(waitingTasks());
    }

    /** Null removes the value. */
    void set(T value) {
        if (isWorker()) {
            ofWorker.get().compute(waitingTasks(), (_, _) -> value);
        } else if (value == null) {
            ofThread.remove();
        } else {
            ofThread.set(value);
        }
    }

    /** Whether this frame lends a waiting task's thread to another task. */
    static boolean lendsThread(StackWalker.StackFrame frame) {
        return frame.getClassName().equals(ForkJoinPool.class.getName())
                && frame.getMethodName().equals("helpAsyncBlocker");
    }

    private static boolean isWorker() {
        return Thread.currentThread() instanceof ForkJoinWorkerThread;
    }

    private static long waitingTasks() {
        return StackWalker.getInstance().walk(frames -> frames.filter(TaskLocal::lendsThread).count());
    }
}
