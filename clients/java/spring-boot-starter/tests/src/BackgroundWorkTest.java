import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.StrictCall;
import accede.XidContext;
import accede.spring.AccedeAutoConfiguration;
import accede.spring.Local;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.ExecutorCompletionService;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.PriorityBlockingQueue;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.DisposableBean;
import org.springframework.beans.factory.FactoryBean;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.core.task.SimpleAsyncTaskExecutor;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.scheduling.annotation.EnableScheduling;
import org.springframework.scheduling.annotation.Scheduled;
import org.springframework.scheduling.annotation.SchedulingConfigurer;
import org.springframework.scheduling.concurrent.ThreadPoolTaskExecutor;
import org.springframework.scheduling.concurrent.ThreadPoolTaskScheduler;
import org.springframework.security.concurrent.DelegatingSecurityContextExecutor;
import org.springframework.security.task.DelegatingSecurityContextAsyncTaskExecutor;
import org.springframework.transaction.support.TransactionTemplate;

/** The thread that has started an application here counts as a job, because nothing says that the start is over. */
class BackgroundWorkTest {
    private final Customers rows = new Customers(2, true);
    private final AnnotationConfigApplicationContext app = new AnnotationConfigApplicationContext();

    /** The kinds of executors that applications declare. */
    static class Pools {
        @Bean
        ThreadPoolExecutor jdk() {
            return (ThreadPoolExecutor) Executors.newFixedThreadPool(1);
        }

        @Bean
        ThreadPoolExecutor closed() {
            return new FinalPool();
        }

        @Bean
        ExecutorService hidden() {
            return Executors.newSingleThreadExecutor();
        }

        @Bean
        ScheduledExecutorService anonymous() {
            return new ScheduledThreadPoolExecutor(1) { };
        }

        @Bean
        ScheduledThreadPoolExecutor timer() {
            return new ScheduledThreadPoolExecutor(1);
        }

        @Bean
        ForkJoinPool stealing() {
            return new ForkJoinPool(1);
        }

        @Bean
        ExecutorService virtual() {
            return Executors.newVirtualThreadPerTaskExecutor();
        }

        @Bean
        Executor lambda() {
            return task -> new Thread(task).start();
        }

        @Bean
        ThreadPoolTaskExecutor spring() {
            return new ThreadPoolTaskExecutor();
        }

        @Bean
        SimpleAsyncTaskExecutor simple() {
            return new SimpleAsyncTaskExecutor();
        }

        @Bean
        Executor secured() {
            return new DelegatingSecurityContextExecutor(new SimpleAsyncTaskExecutor());
        }

        @Bean
        DelegatingSecurityContextAsyncTaskExecutor securedByClass() {
            return new DelegatingSecurityContextAsyncTaskExecutor(new SimpleAsyncTaskExecutor());
        }

        @Bean
        ThreadPoolTaskScheduler scheduler() {
            return new ThreadPoolTaskScheduler();
        }
    }

    static final class FinalPool extends ThreadPoolExecutor {
        FinalPool() {
            super(1, 1, 0, TimeUnit.SECONDS, new LinkedBlockingQueue<>());
        }
    }

    record Letter() implements Runnable {
        @Override
        public void run() {
        }
    }

    /** Spring must create it to learn its type. */
    static class Unknown implements FactoryBean<Object> {
        @Autowired
        private Audit audit;

        @Override
        public Object getObject() {
            return "made";
        }

        @Override
        public Class<?> getObjectType() {
            return audit == null ? null : String.class;
        }

        @Bean
        static FactoryBean<?> needing(Unknown injected) {
            return new Unknown();
        }
    }

    /** Runs its task once, from a private method. */
    @EnableScheduling
    static class Job {
        private final Runnable task;

        Job(Runnable task) {
            this.task = task;
        }

        @Scheduled(fixedDelay = 3_600_000)
        private void run() {
            task.run();
        }
    }

    static class Audit {
        @Local
        void record(Runnable write) {
            write.run();
        }
    }

    private void start(Class<?>... beans) {
        app.registerBean("pool", DataSource.class, () -> rows.pool);
        app.register(AccedeAutoConfiguration.class);
        List.of(beans).forEach(app::register);
        app.refresh();
    }

    @AfterEach
    void stop() {
        app.close();
    }

    private int insert(String name) {
        return new JdbcTemplate(app.getBean("pool", DataSource.class)).update(Customers.INSERT, rows.email(name));
    }

    @Test
    void eachExecutorBeanCarriesItsCallersContext() throws Exception {
        start(Pools.class);
        Map<String, Executor> executors = app.getBeansOfType(Executor.class);
        assertEquals(13, executors.size());
        for (String name : executors.keySet()) {
            Executor executor = executors.get(name);
            Support.rollBack(() -> CompletableFuture.runAsync(() -> insert("undone " + name), executor).get());
            Support.inNewThread(
                    () -> XidContext.local(() -> CompletableFuture.runAsync(() -> insert(name), executor).get()));
            Support.assertSqlState("0A000",
                    () -> Support.inNewThread(() -> CompletableFuture.runAsync(() -> insert("lost"), executor).get()));
        }
        Support.rollBack(() -> {
            app.getBean("jdk", ThreadPoolExecutor.class).invokeAll(List.of(() -> insert("all"))).get(0).get();
            app.getBean(DelegatingSecurityContextAsyncTaskExecutor.class).submit(() -> insert("secured task")).get();
            var stealing = app.getBean(ForkJoinPool.class);
            stealing.submit(() -> insert("submitted")).get();
            stealing.submitWithTimeout(() -> insert("bounded"), 1, TimeUnit.HOURS, null).get();
            stealing.invokeAllUninterruptibly(List.of(() -> insert("uninterruptible"))).getFirst().get();
            stealing.schedule(() -> insert("delayed"), 1, TimeUnit.MILLISECONDS).get();
            app.getBean(ThreadPoolTaskScheduler.class).schedule(() -> insert("scheduled"), Instant.EPOCH).get();
        });
        rows.expect(executors.keySet().toArray(String[]::new));
    }

    @Test
    void completionServiceRunsItsTasksInTheCallersContext() throws Exception {
        start(Pools.class);
        for (ExecutorService pool : app.getBeansOfType(ExecutorService.class).values()) {
            var tasks = new ExecutorCompletionService<Object>(pool);
            tasks.submit(() -> { }, "done");
            assertEquals("done", tasks.take().get());
            Support.rollBack(() -> assertEquals(Support.xid(), tasks.submit(Support::xid).get()));
        }
    }

    @Test
    void taskThatOutlivesItsTransactionWritesOnlyAfterACommit() throws Exception {
        start(Pools.class);
        var timer = app.getBean("anonymous", ScheduledExecutorService.class);
        var hasEnded = new CountDownLatch(1);
        Future<?> busy = timer.submit(() -> hasEnded.await(1, TimeUnit.HOURS));
        Future<?> kept = Support.ACCEDE.transaction("commits",
                () -> List.of(timer.schedule(() -> insert("kept"), 1, TimeUnit.MILLISECONDS))).get(0);
        var refused = new CompletableFuture<Future<?>>();
        Support.rollBack(() -> refused.complete(timer.schedule(() -> insert("refused"), 1, TimeUnit.MILLISECONDS)));
        hasEnded.countDown();
        busy.get();
        kept.get();
        assertThrows(ExecutionException.class, refused.get()::get);
        rows.expect("kept");
    }

    @Test
    void transactionWaitsForTheOpenWriteOfATaskThatNobodyAwaits() throws Exception {
        start(Pools.class);
        Thread owner = Thread.currentThread();
        var hasWritten = new CountDownLatch(1);
        var local = new TransactionTemplate(new DataSourceTransactionManager(app.getBean("pool", DataSource.class)));
        Future<?> log = Support.ACCEDE.transaction("logs", () -> {
            Future<?> task = app.getBean("jdk", ExecutorService.class).submit(() -> {
                local.executeWithoutResult(status -> {
                    insert("first");
                    hasWritten.countDown();
                    assertDoesNotThrow(() -> Support.await("the transaction waits", () -> Stream
                            .of(owner.getStackTrace()).anyMatch(frame -> frame.getMethodName().equals("drain"))));
                    insert("second");
                });
                insert("late");
                assertEquals(Optional.empty(), XidContext.current());
            });
            hasWritten.await();
            return List.of(task);
        }).get(0);
        log.get();
        rows.expect("first", "second", "late");
    }

    @Test
    void beanMayWriteWhileItIsDestroyed() throws Exception {
        app.registerBean("buffer", DisposableBean.class, () -> {
            var jdbc = new JdbcTemplate(app.getBean("pool", DataSource.class));
            return () -> jdbc.update(Customers.INSERT, rows.email("flushed"));
        });
        start();
        Support.inNewThread(Executors.callable(app::close));
        rows.expect("flushed");
    }

    @Test
    void poolThatSortsItsTasksKeepsThem() {
        var sorting = new ThreadPoolExecutor(1, 1, 0, TimeUnit.SECONDS, new PriorityBlockingQueue<>());
        app.registerBean(ThreadPoolExecutor.class, () -> sorting);
        start();
        assertSame(sorting, app.getBean(ThreadPoolExecutor.class));
    }

    @Test
    void handlerOfRejectedTasksGetsTheTaskItself() {
        var rejected = new ArrayList<Runnable>();
        app.registerBean("full", ThreadPoolExecutor.class, () -> new ThreadPoolExecutor(
                1, 1, 0, TimeUnit.SECONDS, new LinkedBlockingQueue<>(), (task, pool) -> rejected.add(task)));
        start(Pools.class);
        var pool = app.getBean("full", ThreadPoolExecutor.class);
        pool.shutdown();
        pool.execute(new Letter());
        assertEquals(List.of(new Letter()), rejected);
        assertEquals(-1, app.getBean(SimpleAsyncTaskExecutor.class).getConcurrencyLimit());
    }

    @Test
    void factoryBeanIsNotCreatedBeforeItsFieldsCanBeInjected() {
        start(Audit.class, Unknown.class);
        assertNotNull(app.getBeansOfType(Unknown.class).values().iterator().next().audit);
    }

    @Test
    void taskThatTheStartSubmitsMayWrite() throws Exception {
        var seeded = new CompletableFuture<Future<?>>();
        app.registerBean(InitializingBean.class, () -> () -> {
            var jdbc = new JdbcTemplate(app.getBean("pool", DataSource.class));
            seeded.complete(app.getBean("timer", ExecutorService.class).submit(() -> {
                Support.await("the start is over", app::isRunning);
                return jdbc.update(Customers.INSERT, rows.email("seed"));
            }));
        });
        start(Pools.class);
        seeded.get().get();
        rows.expect("seed");
    }

    @Test
    void scheduledMethodIsLocalOnlyWhereTheSchedulerCallsIt() throws Exception {
        var ran = new FutureTask<>(() -> {
            insert("job");
            var reply = new CompletableFuture<String>();
            var stage = reply.thenApply(this::insert);
            reply.complete("the stage of another thread's transaction");
            Support.assertSqlState("0A000", stage::get);
            assertFalse(StrictCall.headers("POST").containsKey("x-accede-context"));
            app.getBean("jdk", ExecutorService.class).submit(() -> insert("its task")).get();
            Support.rollBack(() -> {
                insert("undone");
                Support.assertSqlState("0A000", () -> XidContext.suspend(() -> insert("suspended")));
            });
            return null;
        });
        app.registerBean(Job.class, () -> new Job(ran));
        // No bean, so it carries nothing.
        ScheduledExecutorService own = Executors.newSingleThreadScheduledExecutor();
        app.registerBean(SchedulingConfigurer.class, () -> tasks -> tasks.setScheduler(own));
        start(Pools.class);
        ran.get();
        own.shutdown();
        var direct = new Job(() -> insert("direct " + Thread.currentThread().getName()));
        Support.rollBack(() -> {
            direct.run();
            Support.assertSqlState("0A000", () -> Support.inNewThread(Executors.callable(direct::run)));
        });
        rows.expect("job", "its task");
    }

    @Test
    void localMethodWritesOutsideItsCallersTransaction() throws Exception {
        start(Audit.class);
        var audit = app.getBean(Audit.class);
        Support.rollBack(() -> audit.record(() -> insert("audit")));
        Support.inNewThread(Executors.callable(() -> audit.record(() -> insert("thread"))));
        rows.expect("audit", "thread");
    }

    @Test
    void dataSourceThatAPostProcessorNeedsJoinsToo() throws Exception {
        app.registerBean(BeanPostProcessor.class, () -> {
            app.getBean("pool");
            return new BeanPostProcessor() { };
        });
        start();
        Support.rollBack(() -> insert("undone"));
        Support.ACCEDE.transaction("early", () -> insert("kept"));
        rows.expect("kept");
    }
}
