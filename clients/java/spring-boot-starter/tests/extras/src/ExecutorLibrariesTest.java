import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.XidContext;
import accede.spring.AccedeAutoConfiguration;
import com.google.common.util.concurrent.MoreExecutors;
import java.net.URL;
import java.util.ArrayDeque;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.springframework.boot.devtools.restart.classloader.RestartClassLoader;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.security.concurrent.DelegatingSecurityContextExecutor;

/** Executor beans among other libraries. */
class ExecutorLibrariesTest {
    private final Customers rows = new Customers(2, true);
    private final AnnotationConfigApplicationContext app = new AnnotationConfigApplicationContext();

    /** As in the documentation of {@link Executor}: the thread of each task submits the next. */
    static class SerialExecutor implements Executor {
        private final Queue<Runnable> tasks = new ArrayDeque<>();
        private final Executor pool;
        private Runnable active;

        SerialExecutor(Executor pool) {
            this.pool = pool;
        }

        @Override
        public synchronized void execute(Runnable task) {
            tasks.add(() -> {
                task.run();
                scheduleNext();
            });
            if (active == null) {
                scheduleNext();
            }
        }

        private synchronized void scheduleNext() {
            active = tasks.poll();
            if (active != null) {
                pool.execute(active);
            }
        }
    }

    private ExecutorService start() {
        app.registerBean("pool", ExecutorService.class, () -> Executors.newFixedThreadPool(2));
        app.register(AccedeAutoConfiguration.class);
        app.refresh();
        return app.getBean("pool", ExecutorService.class);
    }

    @AfterEach
    void stop() {
        app.close();
        rows.close();
    }

    /** One transaction queues an insert behind the task of another, and awaits it. That other one then rolls back. */
    private Future<?> insertBehindAnothersTask(Executor shared, String name) {
        var isQueued = new CompletableFuture<Void>();
        var insert = new FutureTask<>(() -> {
            rows.insert(name);
            return null;
        });
        var second = new FutureTask<>(() -> Support.ACCEDE.transaction("second", () -> {
            shared.execute(insert);
            isQueued.complete(null);
            return insert.get();
        }));
        Support.rollBack(() -> {
            shared.execute(isQueued::join);
            Thread.ofPlatform().start(second).join();
        });
        return second;
    }

    @Test
    void queueInFrontOfAPoolLendsNoTransactionToAnothersTask() throws Exception {
        ExecutorService pool = start();
        try (var own = XidContext.propagating(Executors.newFixedThreadPool(2))) {
            for (Executor shared : List.of(MoreExecutors.newSequentialExecutor(pool), new SerialExecutor(pool),
                    MoreExecutors.newSequentialExecutor(new DelegatingSecurityContextExecutor(pool)),
                    MoreExecutors.newSequentialExecutor(own))) {
                Support.assertSqlState("0A000", insertBehindAnothersTask(shared, "refused")::get);
            }
        }
        rows.expect();
    }

    @Test
    void queueThatIsABeanRunsEachTaskInItsOwnTransaction() throws Exception {
        app.registerBean("queue", Executor.class,
                () -> MoreExecutors.newSequentialExecutor(app.getBean("pool", Executor.class)));
        app.registerBean(SerialExecutor.class, () -> new SerialExecutor(app.getBean("pool", Executor.class)));
        start();
        insertBehindAnothersTask(app.getBean("queue", Executor.class), "guava").get();
        insertBehindAnothersTask(app.getBean(SerialExecutor.class), "own").get();
        rows.expect("guava", "own");
    }

    @Test
    void decoratorWithoutAQueuePassesTheTransactionOn() throws Exception {
        ExecutorService pool = start();
        for (Executor each : List.of(MoreExecutors.listeningDecorator(pool),
                new DelegatingSecurityContextExecutor(pool))) {
            Support.rollBack(
                    () -> assertEquals(Support.xid(), CompletableFuture.supplyAsync(Support::xid, each).get()));
        }
    }

    @Test
    void poolsOfTheJdkAreHookedUnderDevTools() {
        app.setClassLoader(new RestartClassLoader(getClass().getClassLoader(), new URL[0]));
        app.registerBean("timer", ExecutorService.class, () -> Executors.newScheduledThreadPool(1));
        app.registerBean("stealing", ExecutorService.class, () -> new ForkJoinPool(1));
        start();
        for (ExecutorService pool : app.getBeansOfType(ExecutorService.class).values()) {
            Support.rollBack(() -> assertEquals(Support.xid(), pool.submit(Support::xid).get()));
        }
    }
}
