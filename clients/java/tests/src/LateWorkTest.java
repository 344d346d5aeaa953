import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.Action;
import accede.Outcome;
import accede.StrictCall;
import accede.Xid;
import accede.XidContext;
import accede.XidDataSource;
import accede.XidFilter;
import accede.XidHttpClient;
import io.grpc.netty.shaded.io.netty.util.concurrent.FastThreadLocalThread;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.sql.Connection;
import java.sql.SQLException;
import java.text.MessageFormat;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.logging.Logger;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;

/** Tasks that outlive their request or their block. The shared scenarios have more, for Spring on PostgreSQL. */
class LateWorkTest {
    private static final Accede ACCEDE = Support.ACCEDE;
    private static final Logger LOG = Logger.getLogger(XidContext.class.getName());
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private static final Relay RELAY = new Relay();
    private static final Container CONTAINER = new Container(new Service(), 2, new XidFilter().client(RELAY.client));
    private static volatile Action<Exception> handler;

    private final List<String> warnings = new CopyOnWriteArrayList<>();
    private final Customers rows = new Customers(2, true);
    private Xid xid;

    private static final class Service extends HttpServlet {
        private static final long serialVersionUID = 1;

        @Override
        protected void service(HttpServletRequest request, HttpServletResponse response) throws ServletException {
            try {
                handler.run();
            } catch (Exception error) {
                throw new ServletException(error);
            }
        }
    }

    @BeforeEach
    void begin() throws Exception {
        xid = Support.begin();
        LOG.setFilter(record -> !warnings.add(MessageFormat.format(record.getMessage(), record.getParameters())));
    }

    @AfterEach
    void end() {
        LOG.setFilter(null);
        RELAY.failing.clear();
        ACCEDE.rollBack(xid, "the test is over");
        rows.close();
    }

    @AfterAll
    static void stop() throws Exception {
        CONTAINER.stop();
        RELAY.close();
    }

    /** Handles a request under the XID, and returns the task with that request's context. */
    private <T> Callable<T> afterRequest(Action<Exception> work, Callable<T> task) throws Exception {
        var carried = new CompletableFuture<Callable<T>>();
        handler = () -> {
            work.run();
            carried.complete(XidContext.carry(task));
        };
        var request = HttpRequest.newBuilder(CONTAINER.url("/any/")).headers(Support.joining(xid)).build();
        assertEquals(200, HTTP.send(request, BodyHandlers.discarding()).statusCode());
        return carried.get();
    }

    private <T> Callable<T> afterBlock(Callable<T> task) {
        return XidContext.with(xid, () -> XidContext.carry(task));
    }

    private Callable<Xid> inserting(String name) {
        return () -> {
            rows.insert(name);
            return Support.xid();
        };
    }

    private static int rename(Connection connection, Customers table, String from, String to) throws SQLException {
        return connection.createStatement().executeUpdate(
                "UPDATE customer SET email = '" + table.email(to) + "' WHERE email = '" + table.email(from) + "'");
    }

    private void assertRefusalIsLoggedOnce(String why) {
        List<String> refusals = warnings.stream().filter(line -> line.contains("outlived transaction " + xid)).toList();
        assertEquals(1, refusals.size(), warnings.toString());
        Support.assertContains(why, refusals.get(0));
    }

    @ParameterizedTest
    @ValueSource(strings = {"HikariCP", "Tomcat JDBC", "DBCP2", "Druid"})
    void taskWaitsWithoutAConnectionAndThenUpdatesItsRequestsRow(String kind) throws Exception {
        try (var pool = TestPool.open(kind, Customers.proxyUrl(), 1); var source = new XidDataSource(pool.source())) {
            Future<Integer> late = Support.startUntilItWaits(afterRequest(() -> rows.insert("pending"), () -> {
                try (var connection = source.getConnection()) {
                    return rename(connection, rows, "pending", "sent");
                }
            }));
            source.getConnection().close();
            ACCEDE.commit(xid);
            assertEquals(1, late.get());
            rows.expect("sent");
        }
    }

    @Test
    void taskWaitsOnTheConnectionThatItHasAndThenSeesHeldRows() throws Exception {
        try (var held = Customers.held(1, true); var connection = held.source.getConnection()) {
            Future<Integer> late = Support.startUntilItWaits(afterRequest(
                    () -> held.insert(connection, "pending"), () -> rename(connection, held, "pending", "sent")));
            ACCEDE.commit(xid);
            assertEquals(1, late.get());
            held.expect("sent");
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"MYSQL", "MARIADB_PREPARED"})
    void taskUpdatesItsRequestsRowOnMySql(Items.Driver driver) throws Exception {
        try (var items = new Items(driver, Items.PROXY, 1)) {
            Future<String> late = Support.startUntilItWaits(afterRequest(
                    () -> items.add("pending"), () -> items.run("UPDATE item SET name = 'sent'")));
            ACCEDE.commit(xid);
            late.get();
            items.expect("sent");
        }
    }

    @Test
    void openLocalTransactionNeitherWaitsNorBecomesOrdinary() throws Exception {
        try (var connection = rows.source.getConnection()) {
            connection.setAutoCommit(false);
            Callable<Boolean> read = () -> connection.createStatement().execute("SELECT FROM customer");
            afterRequest(read::call, () -> {
                read.call();
                ACCEDE.commit(xid);
                rows.insert("ordinary");
                Support.assertSqlState("0A000", () -> rows.insert(connection, "second half"));
                return null;
            }).call();
        }
        assertRefusalIsLoggedOnce("open local transaction");
        rows.expect("ordinary");
    }

    @Test
    void retryRepeatsATaskThatHasBecomeOrdinary() throws Exception {
        var isRepeat = new AtomicBoolean();
        Future<Xid> late = Support.startUntilItWaits(afterRequest(() -> { }, () -> XidContext.retry(() -> {
            rows.source.getConnection().close();
            if (!isRepeat.getAndSet(true)) {
                throw new SQLException("a conflict", "40001");
            }
            return Support.xid();
        })));
        ACCEDE.commit(xid);
        assertNull(late.get());
    }

    @Test
    void asynchronousCallWaitsWithoutBlocking() throws Exception {
        try (var peer = new Peer()) {
            var request = HttpRequest.newBuilder(URI.create(peer.url("200"))).DELETE().build();
            var response = afterRequest(() -> { },
                    () -> XidHttpClient.strict(HTTP).sendAsync(request, BodyHandlers.ofString())).call();
            assertFalse(response.isDone());
            ACCEDE.commit(xid);
            assertEquals("null", response.get().body());
        }
    }

    @Test
    void interruptEndsTheWaitAndAnEventLoopDoesNotWait() throws Exception {
        Callable<Xid> late = afterRequest(() -> { }, inserting("late"));
        Thread.currentThread().interrupt();
        assertThrows(CancellationException.class, late::call);
        assertTrue(Thread.interrupted());
        var onEventLoop = new FutureTask<>(late);
        new FastThreadLocalThread(onEventLoop).start();
        Support.assertSqlState("0A000", onEventLoop::get);
    }

    @Test
    void taskGivesUpOnASilentCoordinator() throws Exception {
        RELAY.failing.put("Transactions/GetOutcome", 503);
        Callable<Xid> late = afterRequest(() -> { }, inserting("late"));
        Support.assertSqlState("0A000", late::call);
        RELAY.failing.clear();
        Support.assertSqlState("0A000", late::call);
        assertRefusalIsLoggedOnce("cannot be learned");
    }

    @Test
    void transactionAfterABlockDoesNotSurviveTheRollback() throws Exception {
        Callable<Xid> save = afterBlock(() -> ACCEDE.transaction("save", inserting("undone")::call));
        Support.assertRolledBack("outlived XidContext.with", save::call);
        ACCEDE.rollBack(xid, "the caller has failed");
        rows.expect();
    }

    @Test
    void taskAfterABlockIsOrdinaryOnceItsTransactionHasCommitted() throws Exception {
        Callable<Xid> write = afterBlock(inserting("ordinary"));
        Callable<Xid> begin = afterBlock(() -> ACCEDE.transaction("next", Support::xid));
        ACCEDE.commit(xid);
        assertNull(write.call());
        assertNotEquals(xid, begin.call());
        rows.expect("ordinary");
    }

    @Test
    void rollbackOnlyAfterABlockRollsBack() throws Exception {
        XidContext.with(xid, () -> XidContext.carry(() -> XidContext.rollBackOnly("asked"))).run();
        assertEquals(Outcome.ROLLED_BACK, ACCEDE.outcome(xid));
    }

    @Test
    void asynchronousWaitEndsWhileTheCommonPoolIsBlocked() throws Exception {
        CompletableFuture<Void> ready = afterRequest(() -> { }, StrictCall::whenReady).call();
        assertFalse(ready.isDone());
        Support.whileCommonPoolIsBlocked(() -> {
            ACCEDE.commit(xid);
            ready.get(1, TimeUnit.MINUTES);
        });
    }
}
