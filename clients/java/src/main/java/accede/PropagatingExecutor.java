package accede;

import java.util.List;
import java.util.concurrent.AbstractExecutorService;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.TimeUnit;

/** The base class sends every way of submitting a task through {@link #execute}. */
final class PropagatingExecutor extends AbstractExecutorService {
    private final ExecutorService pool;

    PropagatingExecutor(ExecutorService pool) {
        this.pool = pool;
    }

    @Override
    public void execute(Runnable task) {
        pool.execute(TaskQueues.isSubmitting() ? TaskQueues.withoutContext(task) : XidContext.carry(task));
    }

    @Override
    public void shutdown() {
        pool.shutdown();
    }

    @Override
    public List<Runnable> shutdownNow() {
        return pool.shutdownNow();
    }

    @Override
    public boolean isShutdown() {
        return pool.isShutdown();
    }

    @Override
    public boolean isTerminated() {
        return pool.isTerminated();
    }

    @Override
    public boolean awaitTermination(long timeout, TimeUnit unit) throws InterruptedException {
        return pool.awaitTermination(timeout, unit);
    }

    /** The inherited method would wait forever for the common pool to terminate. */
    @Override
    public void close() {
        pool.close();
    }
}
