import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.Accede;
import accede.AccedeEnv;
import accede.AccedeTest;
import accede.Action;
import accede.Actions;
import accede.Key;
import accede.Message;
import accede.Messages;
import accede.XidContext;
import accede.XidDataSource;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.stream.Stream;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.RepeatedTest;
import org.junit.jupiter.api.Test;
import org.mariadb.jdbc.Configuration;
import org.mariadb.jdbc.export.SslMode;
import org.postgresql.ds.PGSimpleDataSource;

/** The tests of a service whose client and actions are made before the extension starts, and have no port. */
@AccedeTest
class ExtensionTest {
    private static final Accede ACCEDE = Accede.fromEnvironment();
    private static final Actions ACTIONS = new Actions(ACCEDE, "http://127.0.0.1:1/accede", "whsec_" + "A".repeat(32));
    private static XidDataSource source;

    private final List<String> heard = new CopyOnWriteArrayList<>();

    @BeforeAll
    static void migrate(AccedeEnv env) throws SQLException {
        var driver = new PGSimpleDataSource();
        driver.setUrl(env.jdbcUrl());
        source = new XidDataSource(driver);
        execute("CREATE TABLE IF NOT EXISTS visit (id serial PRIMARY KEY)");
    }

    private static void execute(String sql) throws SQLException {
        try (var connection = source.getConnection(); var statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    private static void visit() throws SQLException {
        execute("INSERT INTO visit DEFAULT VALUES");
    }

    @Test
    void settleWaitsForAConfirmAndSaysWhatElseItWaitsFor(AccedeEnv env) {
        var charge = ACTIONS.define("card.charge", Void.class, Void.class).confirm((call, none) -> heard.add("confirm"))
                .cancel((call, none) -> heard.add("cancel")).run((call, none) -> null);
        ACCEDE.transaction("order", () -> {
            charge.call(null);
            Support.assertContains(Support.xid().toString(),
                    assertThrows(AssertionError.class, () -> env.settle(Duration.ofMillis(50))).getMessage());
        });
        env.settle();
        assertEquals(List.of("confirm"), heard);
    }

    @Test
    void settleWaitsForTheMessagesOfCurrentSubscriptions(AccedeEnv env) throws Exception {
        try (var peer = new Peer(); var connection = source.getConnection()) {
            env.subscribe("visited", peer.url("busy"));
            connection.setAutoCommit(false);
            XidContext.local(() -> Messages.publish(connection, Message.text("visited", "hello")));
            connection.commit();
            env.settle();
            assertEquals(2, peer.requests.get());
            env.unsubscribe("visited");
            env.subscribe("visited", peer.url("204"));
            XidContext.local(() -> Messages.publish(connection, Message.text("visited", "again")));
            connection.commit();
            env.settle();
            assertEquals(3, peer.requests.get());
            env.unsubscribe("visited");
        }
    }

    @Test
    void rolledBackNamesTheTableOfAWriteThatSurvives(AccedeEnv env) throws Exception {
        env.rolledBack(ExtensionTest::visit);
        Support.assertContains("public.visit", assertThrows(AssertionError.class,
                () -> env.rolledBack(() -> XidContext.local(ExtensionTest::visit))).getMessage());
        assertSame(Support.SOLD_OUT, assertThrows(Exception.class, () -> env.rolledBack(() -> {
            throw Support.SOLD_OUT;
        })));
    }

    @Test
    void rolledBackSeesTheWriteOfAHookThatRunsInAnotherThread(AccedeEnv env) throws Exception {
        var settling = Thread.currentThread();
        // As in a called service, whose hooks wait for a poller.
        Action<Exception> hook = () -> {
            Support.await("settle waits for it", () -> Stream.of(settling.getStackTrace())
                    .anyMatch(frame -> frame.getMethodName().equals("awaitHooks")));
            visit();
        };
        Support.assertContains("public.visit", assertThrows(AssertionError.class, () -> env.rolledBack(() -> {
            Callable<Void> late = XidContext.carry(() -> {
                XidContext.afterRollback(hook);
                return null;
            });
            XidContext.afterRollback(late::call);
        })).getMessage());
    }

    @Test
    void eachDriverConnectsToTheProxyOfMariaDb() throws SQLException {
        var env = AccedeEnv.start(Support.variable("ACCEDE_TEST_MARIADB_URL").replace("/shop", "/java_test"), "at");
        for (String url : List.of(env.jdbcUrl(), env.jdbcUrl("jdbc:mariadb://127.0.0.1:1/shop?user=other"))) {
            DriverManager.getConnection(url).close();
        }
        assertEquals(SslMode.TRUST,
                Configuration.parse(env.jdbcUrl("jdbc:mariadb://127.0.0.1:1/shop?sslMode=trust")).sslMode());
    }

    @Test
    void failedStartShowsWhy() {
        Support.assertContains("sideways",
                assertThrows(IllegalStateException.class, () -> AccedeEnv.start("", "sideways")).getMessage());
    }

    @Nested
    class Keys {
        @RepeatedTest(2)
        void eachTestHasItsOwnKeys() {
            for (int duplicate = 0; duplicate < 2; duplicate++) {
                ACCEDE.transaction("order", Key.of("1", "tea", Boolean.class).database(source), () -> heard.add("ran"));
            }
            assertEquals(List.of("ran"), heard);
        }
    }
}
