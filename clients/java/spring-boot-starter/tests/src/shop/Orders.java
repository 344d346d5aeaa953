package shop;

import accede.Action;
import accede.spring.GlobalTransaction;
import io.github.resilience4j.circuitbreaker.annotation.CircuitBreaker;
import io.github.resilience4j.ratelimiter.annotation.RateLimiter;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import org.springframework.context.event.EventListener;
import org.springframework.scheduling.annotation.Async;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;
import org.springframework.transaction.event.TransactionPhase;
import org.springframework.transaction.event.TransactionalEventListener;

/** Runs the tests' code under each annotation. */
@Service
public class Orders {
    /** An event, to which the listeners add what they have heard. */
    public record Placed(List<String> heard) {
    }

    /** An event, whose listener does the work in another thread. */
    public record Shipped(Runnable work) {
    }

    /** Runs the action in a global and a local transaction. */
    @Transactional
    @GlobalTransaction(timeout = "${patience:45s}")
    public void place(Action<Exception> action) throws Exception {
        action.run();
    }

    /** Like {@link #place}, and once more after a deadlock. */
    @Transactional
    @GlobalTransaction(retries = 1)
    public void insist(Action<Exception> action) throws Exception {
        action.run();
    }

    /** Returns the future from a global transaction. */
    @GlobalTransaction
    public CompletableFuture<?> promise(CompletableFuture<?> future) {
        return future;
    }

    /** Returns the task from a global transaction, as a controller may. */
    @GlobalTransaction
    public Callable<?> postpone(Callable<?> task) {
        return task;
    }

    /** Runs the task in another thread. */
    @Async
    public <T> CompletableFuture<T> later(Callable<T> task) throws Exception {
        return CompletableFuture.completedFuture(task.call());
    }

    /** Is guarded by Resilience4j's own annotation. */
    @CircuitBreaker(name = "annotated", fallbackMethod = "skip")
    public String guarded() {
        return "called";
    }

    /** Hides the future's failure. */
    @CircuitBreaker(name = "later", fallbackMethod = "skipLater")
    public CompletableFuture<String> guardedLater(CompletableFuture<String> future) {
        return future;
    }

    /** Is called only once. */
    @RateLimiter(name = "once", fallbackMethod = "skip")
    public String limited() {
        return "called";
    }

    CompletableFuture<String> skipLater(Throwable error) {
        return CompletableFuture.completedFuture("skipped");
    }

    String skip(Throwable error) {
        return "skipped";
    }

    @Async
    @EventListener
    void shipped(Shipped event) {
        event.work().run();
    }

    @TransactionalEventListener
    void committed(Placed event) {
        event.heard().add("commit");
    }

    @TransactionalEventListener(phase = TransactionPhase.AFTER_ROLLBACK)
    void rolledBack(Placed event) {
        event.heard().add("rollback");
    }
}
