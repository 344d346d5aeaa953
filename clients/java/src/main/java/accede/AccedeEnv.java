package accede;

import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.stream.Stream;

/** A coordinator and a proxy for the tests of a service; see {@link AccedeTest}. They last as long as this JVM. */
public final class AccedeEnv {
    private static final Map<List<String>, AccedeEnv> STARTED = new HashMap<>();
    private static final Duration SETTLE_TIMEOUT = Duration.ofSeconds(10);

    private final DevProcess dev;
    private final Accede client;
    private final HttpClient http = HttpClient.newBuilder().proxy(HttpClient.Builder.NO_PROXY)
            .version(HttpClient.Version.HTTP_1_1).build();
    /** Serves the actions, because a test may run its service without a port. */
    private final HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
    private final Map<Actions, Actions.Endpoint> endpoints = new ConcurrentHashMap<>();

    private AccedeEnv(DevProcess dev) throws IOException {
        this.dev = dev;
        client = Accede.builder().coordinator(coordinator()).token(null).ca(null).certificate(null, null).build();
        server.setExecutor(Executors.newCachedThreadPool(task -> OutcomePoller.daemon(task, "accede-callback")));
        // The server's own thread is a daemon only if one starts it.
        CompletableFuture.runAsync(server::start, server.getExecutor()).join();
    }

    /**
     * Starts {@code accede dev}, unless it is already running with these arguments.
     *
     * @param database as {@code postgres://USER@HOST/NAME} or {@code mysql://USER@HOST/NAME}, or "" for
     *     {@code ACCEDE_TEST_DATABASE_URL}
     * @param mode {@code at}, {@code held} or {@code xa}
     */
    public static synchronized AccedeEnv start(String database, String mode) {
        String url = database.isEmpty() ? System.getenv("ACCEDE_TEST_DATABASE_URL") : database;
        if (url == null || url.isEmpty()) {
            throw new IllegalStateException("the test has no database; set ACCEDE_TEST_DATABASE_URL, or the database"
                    + " of @AccedeTest, to a URL such as postgres://postgres@127.0.0.1/shop_test");
        }
        return STARTED.computeIfAbsent(List.of(url, mode), arguments -> {
            try {
                return new AccedeEnv(DevProcess.start(url, mode));
            } catch (IOException error) {
                throw new IllegalStateException("accede dev did not start: " + error.getMessage(), error);
            }
        });
    }

    /** Returns the coordinator's address. */
    public String coordinator() {
        return dev.addresses().text("coordinator");
    }

    /** Returns the secret with which the coordinator signs. */
    public String secret() {
        return dev.addresses().text("secret");
    }

    /** Returns the database's URL, with the proxy's host and port. */
    public String databaseUrl() {
        return dev.addresses().list("databases").get(0).text("url");
    }

    /** Returns {@link #databaseUrl} for JDBC, with the user and password. It ends in a query. */
    public String jdbcUrl() {
        return jdbcUrl("");
    }

    /** Like {@link #jdbcUrl()}, but keeps the parameters of the application's own URL, and its choice of MariaDB. */
    public String jdbcUrl(String own) {
        var url = URI.create(databaseUrl());
        String driver = url.getScheme().startsWith("postgres") ? "postgresql"
                : own.startsWith("jdbc:mariadb:") ? "mariadb" : MySqlDrivers.scheme();
        String parameters = own.replaceFirst("^jdbc:(postgresql|mysql|mariadb):[^?]*\\?|.*", "");
        // Only MariaDB's driver does not decode. The others would read a plus sign as a space.
        String login = url.getUserInfo() == null ? System.getProperty("user.name") : driver.equals("mariadb")
                ? url.getUserInfo() : url.getRawUserInfo().replace("+", "%2B").replace("&", "%26");
        return "jdbc:" + driver + "://" + url.getHost() + ":" + url.getPort() + url.getRawPath()
                // MariaDB Connector/J 4 demands TLS by default. A later parameter overrides an earlier one.
                + (driver.equals("mariadb") ? "?sslMode=disable&" : "?")
                + (parameters.isEmpty() ? "" : parameters + "&")
                + "user=" + login.replaceFirst(":", "&password=")
                + (url.getRawQuery() == null ? "" : "&" + url.getRawQuery());
    }

    /** Has the messages of a topic delivered to a loopback URL. */
    public void subscribe(String topic, String url) {
        control("subscribe", Map.of("topic", topic, "url", url));
    }

    /** Ends a topic's subscriptions. Call it before their server stops, or later tests cannot settle. */
    public void unsubscribe(String topic) {
        String operator = coordinator() + "/accede.v1.Operator/";
        for (Answer found : new Answer(post(operator + "ListSubscriptions", Map.of())).list("subscriptions")) {
            if (found.text("topic").equals(topic)) {
                post(operator + "RemoveSubscription",
                        Map.of("name", found.text("name"), "by", "a test", "reason", "its server stops"));
            }
        }
    }

    /** Like {@link #settle(Duration)}, for ten seconds. */
    public void settle() {
        settle(SETTLE_TIMEOUT);
    }

    /**
     * Waits until every transaction has ended, with its undos, confirms, cancels and hooks, and every message is
     * delivered.
     *
     * @throws AssertionError with what is still waiting, and why
     */
    public void settle(Duration timeout) {
        var request = Map.of("timeout_ms", timeout.toMillis());
        control("settle", request);
        if (!Accede.awaitHooks(timeout)) {
            throw new AssertionError("a hook of afterCommit or afterRollback has not ended after " + timeout);
        }
        // A hook may have published a message.
        control("settle", request);
    }

    /**
     * Runs the body in a global transaction, and rolls that back.
     *
     * @throws AssertionError with the tables in which a change has survived
     */
    public <E extends Exception> void rolledBack(Action<E> body) throws E {
        Map<?, ?> before = snapshot();
        var done = new RuntimeException("the test rolls it back");
        try {
            XidContext.suspend(() -> client.transaction("test", () -> {
                body.run();
                throw done;
            }));
        } catch (RuntimeException error) {
            if (error != done) {
                throw error;
            }
        }
        Map<?, ?> after = snapshot();
        var changed = Stream.concat(before.keySet().stream(), after.keySet().stream())
                .filter(table -> !Objects.equals(before.get(table), after.get(table))).distinct().sorted().toList();
        if (!changed.isEmpty()) {
            throw new AssertionError("writes to " + changed + " have survived the rollback; look for a thread, a"
                    + " client or a connection that has lost the XID");
        }
    }

    private Map<?, ?> snapshot() {
        settle();
        return (Map<?, ?>) control("snapshot", Map.of()).get("tables");
    }

    private Map<?, ?> control(String command, Map<String, ?> fields) {
        return post(dev.addresses().text("control") + "/" + command, fields);
    }

    private Map<?, ?> post(String url, Map<String, ?> fields) {
        var request = HttpRequest.newBuilder(URI.create(url))
                .header("Content-Type", "application/json")
                .POST(HttpRequest.BodyPublishers.ofString(Json.write(fields))).build();
        try {
            var response = OwnThreads.send(http, request).join();
            Map<?, ?> answer = Json.object(response.body());
            if (response.statusCode() != 200) {
                throw new AssertionError(Objects.toString(answer.get("message"), response.body()));
            }
            return answer;
        } catch (CompletionException error) {
            throw new IllegalStateException("cannot reach accede dev; check that it was not stopped", error.getCause());
        }
    }

    TestOverride newOverride() {
        return new TestOverride(client.coordinator(), actions -> endpoints.computeIfAbsent(actions, this::serve),
                "\0" + UUID.randomUUID());
    }

    private Actions.Endpoint serve(Actions actions) {
        var verifier = new Verifier(secret());
        var callbacks = new Callbacks(actions, verifier);
        String path = "/" + UUID.randomUUID();
        server.createContext(path, exchange -> ActionHandler.respond(exchange, callbacks.answer(
                exchange.getRequestMethod(), exchange.getRequestHeaders()::getFirst, exchange.getRequestBody())));
        return new Actions.Endpoint("http://127.0.0.1:" + server.getAddress().getPort() + path, verifier);
    }
}
