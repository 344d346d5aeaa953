import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.Accede;
import accede.Action;
import accede.Xid;
import accede.XidContext;
import accede.XidDataSource;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.CyclicBarrier;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import javax.sql.DataSource;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class PoolGateTest {
    private static final Accede ACCEDE = Support.ACCEDE;
    /** The gate admits two transactions to such a pool. */
    private static final int SIZE = 4;
    private static final int ORDERS = 5;

    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final Customers rows = new Customers(SIZE, true);
    private final String lockRow = "UPDATE customer SET email = email WHERE email = '" + rows.email("hot") + "'";

    private record Order(Xid xid, Future<?> result) {
    }

    @AfterEach
    void stop() {
        threads.shutdownNow();
        rows.close();
    }

    private static void run(DataSource source, String sql) throws SQLException {
        XidContext.retry(() -> {
            try (var connection = source.getConnection(); var statement = connection.createStatement()) {
                statement.execute(sql);
            }
        });
    }

    private Order place(Action<Exception> work) {
        var xid = new CompletableFuture<Xid>();
        Future<?> result = threads.submit(() -> ACCEDE.transaction("order", () -> {
            xid.complete(Support.xid());
            work.run();
            return null;
        }));
        return new Order(xid.join(), result);
    }

    private List<Order> placeAll(int count, Action<Exception> work) {
        return Stream.generate(() -> place(work)).limit(count).toList();
    }

    private static void awaitAll(List<Order> orders) throws Exception {
        for (Order order : orders) {
            order.result().get();
        }
    }

    private static void awaitOneWaiting(List<Order> orders, String what) throws Exception {
        var turn = new AtomicInteger();
        Support.await("an order waits for " + what, () ->
                Support.why(orders.get(Math.floorMod(turn.decrementAndGet(), orders.size())).xid()).contains(what));
    }

    private void rush(String kind, String url, String update) throws Exception {
        TestPool pool = TestPool.open(kind, url, SIZE);
        // The wrappers of one pool share its gate.
        Action<Exception> take = () -> run(new XidDataSource(pool.source()), update);
        try (var source = new XidDataSource(pool.source())) {
            awaitAll(ACCEDE.transaction("first", () -> {
                take.run();
                List<Order> others = placeAll(ORDERS, take);
                awaitOneWaiting(others, "4 connections of the pool " + kind + " of process");
                XidContext.local(() -> run(source, "SELECT 1"));
                take.run();
                return others;
            }));
        } finally {
            pool.close();
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"HikariCP", "Tomcat JDBC", "DBCP2", "Druid"})
    void rushLeavesConnectionsForTheHolderAndForOtherRequests(String kind) throws Exception {
        XidContext.local(() -> rows.insert("hot"));
        rush(kind, Customers.proxyUrl(), lockRow);
        try (var items = new Items(Items.Driver.MARIADB, Items.PROXY, 1)) {
            items.directly("INSERT INTO item VALUES (1, '')");
            rush(kind, Items.Driver.MARIADB.url(Items.PROXY),
                    items.sql("UPDATE item SET name = concat(name, 'x') WHERE id = 1"));
            items.expect("x".repeat(ORDERS + 2));
        }
    }

    @Test
    void waitEndsAtTheDeadlineOrWithAnInterrupt() throws Exception {
        XidContext.local(() -> rows.insert("hot"));
        Action<Exception> take = () -> run(rows.source, lockRow);
        awaitAll(ACCEDE.transaction("first", () -> {
            take.run();
            Order second = place(take);
            awaitOneWaiting(List.of(second), Support.xid().toString());
            var late = assertThrows(SQLException.class,
                    () -> XidContext.suspend(() -> ACCEDE.transaction("late", Duration.ofMillis(200), take)));
            Support.assertContains("timed out while it waited for one of the 4 connections", late.getMessage());
            Order interrupted = place(() -> {
                Thread.currentThread().interrupt();
                take.run();
            });
            Support.assertContains("accede tx why " + interrupted.xid(),
                    assertThrows(ExecutionException.class, interrupted.result()::get).getMessage());
            return List.of(second);
        }));
    }

    @Test
    void transactionsThatWaitForNoLockGetPastTheLimit() throws Exception {
        // Letting one in at each stall would take longer than their timeout.
        int count = 40;
        var inside = new CountDownLatch(count);
        awaitAll(placeAll(count, () -> {
            try {
                rows.source.getConnection().close();
            } finally {
                inside.countDown();
            }
            inside.await();
        }));
    }

    @Test
    void ordersThatShareNoRowUseTheWholePool() throws Exception {
        // The last connection is lent once two orders have ended. With two stalls for each trio, these would time out.
        try (var small = new Customers(3, true)) {
            var arrivals = new AtomicInteger();
            var firstPair = new CyclicBarrier(2);
            var trio = new CyclicBarrier(3);
            awaitAll(placeAll(2 + 3 * 20, () -> {
                Connection kept = small.source.getConnection();
                try (kept) {
                    (arrivals.incrementAndGet() <= 2 ? firstPair : trio).await();
                }
            }));
        }
    }

    @Test
    void callGetsInWhileTheAdmittedTransactionsKeepTheirConnections() throws Exception {
        Xid caller = Support.begin();
        ACCEDE.transaction("keeps", () -> {
            List<Connection> kept = List.of(rows.source.getConnection(), rows.source.getConnection());
            XidContext.with(caller, () -> {
                Support.await("the pool is full", () -> rows.pool.getHikariPoolMXBean().getIdleConnections() == 2);
                // This would end a wait at the gate, but HikariCP still lends an idle connection.
                Thread.currentThread().interrupt();
                try (var connection = rows.source.getConnection()) {
                    Thread.interrupted();
                    rows.insert(connection, "called");
                }
            });
            for (Connection connection : kept) {
                connection.close();
            }
        });
        ACCEDE.commit(caller);
        rows.expect("called");
    }
}
