import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.AccedeEnv;
import accede.Action;
import accede.Key;
import accede.StrictCall;
import accede.XidClientInterceptor;
import accede.XidContext;
import accede.XidDataSource;
import accede.XidHttpClient;
import com.zaxxer.hikari.HikariDataSource;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.SQLException;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicInteger;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.ds.PGSimpleDataSource;

class DefaultsTest {
    private static final Accede ACCEDE = Support.ACCEDE;
    private static final HttpClient PLAIN = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    private static HttpRequest request(String method, String url) {
        return HttpRequest.newBuilder(URI.create(url)).header(StrictCall.ID_HEADER, "forwarded")
                .method(method, BodyPublishers.noBody()).build();
    }

    private static void post(HttpClient client, String url) throws Exception {
        client.send(request("POST", url), BodyHandlers.discarding());
    }

    static final class WithoutDatabase {
        public static void main(String[] arguments) throws Exception {
            String version = Files.readString(Path.of(System.getProperty("repository"), "clients/java/pom.xml"))
                    .split("</?version>")[1];
            try (var relay = new Relay()) {
                var key = Key.of(UUID.randomUUID().toString(), "tea");
                Support.assertFails("Key.database, or accept that with Key.withoutDatabase",
                        () -> relay.client.transaction("order", key, () -> { }));
                assertEquals(List.of(), relay.calls);
                relay.client.transaction("order", key.withoutDatabase(), () -> { });
                Support.assertContains("library=java&version=" + version + "&safety=1&name=a%26b+" + "c".repeat(96)
                        + "&host=", relay.process);
                XidHttpClient.lenient(PLAIN);
                XidClientInterceptor.lenient();
                relay.client.transaction("empty", () -> { });
                Support.assertContains("&safety=0&opted_out=XidClientInterceptor.lenient%2CXidHttpClient.lenient&",
                        relay.process);
            }
        }
    }

    @Test
    void keyNeedsADatabaseAndOnlyAnOptionOptsOut() throws Exception {
        Support.runProcess(WithoutDatabase.class,
                Map.of("ACCEDE_SAFETY", "2", "ACCEDE_CHECKS", "warn", "OTEL_SERVICE_NAME", "a&b " + "c".repeat(200)));
    }

    @Test
    void callsToTheCoordinatorDescribeTheProcess() {
        try (var relay = new Relay()) {
            relay.client.transaction("empty", () -> { });
            assertTrue(relay.process.matches(".*&name=example%2F[\\w.]+\\.ConsoleLauncher&host=[^&]+&pid="
                    + ProcessHandle.current().pid() + "&uptime_ms=\\d+"), relay.process);
        }
    }

    @Test
    void clientIsStrictUnlessItSaysOtherwise() throws Exception {
        try (var peer = new Peer()) {
            Support.assertRollsBack("status 404", () -> post(new XidHttpClient(PLAIN), peer.url("404")));
            ACCEDE.transaction("allows", () -> {
                post(new XidHttpClient(PLAIN, 404), peer.url("404"));
                post(XidHttpClient.lenient(PLAIN), peer.url("409"));
            });
        }
    }

    @Test
    void eachCallHasANewIdThatItsSuccessMustEchoIfItMayWrite() throws Exception {
        var client = new XidHttpClient(PLAIN);
        try (var peer = new Peer()) {
            ACCEDE.transaction("calls", () -> {
                HttpRequest sent = client.send(request("POST", peer.url("200")), BodyHandlers.discarding()).request();
                client.sendAsync(sent, BodyHandlers.discarding()).get();
                post(XidHttpClient.lenient(PLAIN), peer.url("200"));
                post(new XidHttpClient(client), peer.url("200"));
                client.send(request("GET", peer.url("unechoed")), BodyHandlers.discarding());
            });
            assertTrue(String.join(" ", peer.callIds).matches("([0-9a-f]{16} ?){5}"), peer.callIds::toString);
            assertEquals(5, Set.copyOf(peer.callIds).size());
            Support.assertRollsBack("upgrade the called service's package",
                    () -> assertThrows(IllegalStateException.class, () -> post(client, peer.url("unechoed"))));
        }
    }

    /** Each action's write is followed by a conflict, which the second attempt does not meet. */
    private static void assertRetryRepeatsOnlyUncommittedWrites(Action<Exception> commits, Action<Exception> rollsBack)
            throws Exception {
        var attempts = new AtomicInteger();
        Action<Exception> conflict = () -> {
            if (attempts.incrementAndGet() == 1) {
                throw new SQLException("a conflict", "40001");
            }
        };
        Support.assertRollsBack("has committed a write", () -> Support.assertSqlState("40001",
                () -> XidContext.retry(() -> {
                    commits.run();
                    conflict.run();
                })));
        assertEquals(1, attempts.getAndSet(0));
        ACCEDE.transaction("retries", () -> XidContext.retry(() -> {
            rollsBack.run();
            conflict.run();
            commits.run();
        }));
        assertEquals(2, attempts.get());
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void retryOnPostgreSql(boolean isHeld) throws Exception {
        try (var rows = isHeld ? Customers.held(1, false) : new Customers(1, false)) {
            assertRetryRepeatsOnlyUncommittedWrites(() -> rows.insert("once"), () -> {
                try (var connection = rows.source.getConnection()) {
                    var savepoint = connection.setSavepoint();
                    rows.insert(connection, "never");
                    connection.rollback(savepoint);
                    connection.rollback();
                }
            });
            rows.expect("once");
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"MYSQL", "MARIADB_PREPARED"})
    void retryOnMySql(Items.Driver driver) throws Exception {
        try (var items = new Items(driver, Items.PROXY, 1)) {
            assertRetryRepeatsOnlyUncommittedWrites(() -> items.add("once"), () -> {
                try (var connection = items.begin()) {
                    var savepoint = connection.setSavepoint();
                    items.add(connection, "never");
                    connection.rollback(savepoint);
                    connection.rollback();
                    connection.setAutoCommit(true);
                }
            });
            items.expect("once");
        }
    }

    private static void execute(DataSource source, String sql) throws SQLException {
        try (var connection = source.getConnection(); var statement = connection.createStatement()) {
            statement.execute(sql);
        }
    }

    @Test
    void fixturesProxyRefusesUnmarkedWritesExceptInAJobRunnersPool() throws Exception {
        var env = AccedeEnv.start("", "at");
        var driver = new PGSimpleDataSource();
        driver.setUrl(env.jdbcUrl());
        var usual = new XidDataSource(driver);
        String insert = "INSERT INTO job DEFAULT VALUES";
        XidContext.local(() -> execute(usual, "CREATE TABLE IF NOT EXISTS job (id serial PRIMARY KEY)"));
        try (var pool = new HikariDataSource()) {
            pool.setJdbcUrl(env.jdbcUrl() + "&options=-c%20accede.xid%3Dlocal");
            pool.setMaximumPoolSize(1);
            var jobs = new XidDataSource(pool);
            execute(jobs, insert);
            env.rolledBack(() -> execute(jobs, insert));
            execute(jobs, insert);
            XidContext.local(() -> execute(jobs, insert));
            execute(jobs, insert);
        }
        Support.assertSqlState("0A000", () -> execute(usual, insert));
    }

    @Test
    void jobRunnersPoolOnMySqlStaysLocal() throws Exception {
        try (var items = new Items(Items.Driver.MARIADB, Items.PROXY, 1)) {
            items.pool.setJdbcUrl(items.pool.getJdbcUrl().replace("user=app", "user=app~local"));
            assertEquals("local", items.run("SHOW accede.xid"));
            Support.rollBack(() -> items.add("undone"));
            assertEquals("local", items.run("SHOW accede.xid"));
            items.add("job");
            items.expect("job");
        }
    }
}
