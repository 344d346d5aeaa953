import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertArrayEquals;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Message;
import accede.MessageException;
import accede.Messages;
import accede.Received;
import accede.SignedRequest;
import accede.VerificationException;
import accede.Verifier;
import accede.XidContext;
import accede.XidDataSource;
import com.sun.net.httpserver.HttpServer;
import java.net.InetSocketAddress;
import java.net.URI;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Instant;
import java.util.ArrayList;
import java.util.Base64;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Random;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.logging.Level;
import java.util.logging.Logger;
import javax.crypto.Mac;
import javax.crypto.spec.SecretKeySpec;
import javax.sql.DataSource;
import org.hibernate.SessionFactory;
import org.hibernate.cfg.Configuration;
import org.hibernate.jdbc.ReturningWork;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

class MessagesTest {
    private static final String AWKWARD = "C:\\tmp \\x41 \"quoted\": it's %41 ? + \n\u00e9\u4e16\ud83d\ude00";
    private static final String RECEIVER = Support.variable("ACCEDE_TEST_RECEIVER");
    private static final String[] SECRETS = Support.variable("ACCEDE_TEST_SECRETS").split(" ");
    private static final Verifier VERIFIER = new Verifier(SECRETS);
    private static final byte[] BODY = "{}".getBytes(UTF_8);
    private static final Logger HIBERNATE_LOG = Logger.getLogger("org.hibernate");
    private static final Customers PROXIED = new Customers(4, true);
    private static final ExecutorService THREADS = Executors.newCachedThreadPool();
    private static HttpServer server;
    private static SessionFactory factory;

    private enum Stack {
        DIRECT, HIBERNATE, MARIADB;

        <T> T inTransaction(ReturningWork<T> work) throws SQLException {
            if (this == HIBERNATE) {
                return factory.fromTransaction(session -> session.doReturningWork(connection -> {
                    run(connection, Customers.ALLOW_PLAIN_WRITE);
                    return work.execute(connection);
                }));
            }
            DataSource source = this == DIRECT ? Customers.driver("ACCEDE_TEST_DIRECT_URL") : Customers.mariaDb();
            try (var connection = source.getConnection()) {
                connection.setAutoCommit(false);
                T result = work.execute(connection);
                connection.commit();
                return result;
            }
        }
    }

    private interface Handler {
        int status(String topic, SignedRequest request, boolean isFirstAttempt) throws SQLException;
    }

    @BeforeAll
    static void start() throws Exception {
        HIBERNATE_LOG.setLevel(Level.OFF);
        var configuration = new Configuration();
        configuration.getProperties().put("jakarta.persistence.nonJtaDataSource", PROXIED.source);
        factory = configuration.buildSessionFactory();
        server = HttpServer.create(new InetSocketAddress("127.0.0.1", URI.create(RECEIVER).getPort()), 0);
        server.setExecutor(THREADS);
        server.start();
    }

    @AfterAll
    static void stop() {
        server.stop(0);
        THREADS.shutdown();
        factory.close();
        PROXIED.close();
    }

    private static String subscribe(Handler handler) throws Exception {
        String topic = UUID.randomUUID().toString();
        server.createContext("/" + topic, exchange -> {
            var headers = exchange.getRequestHeaders();
            var request = SignedRequest.of(headers::getFirst, exchange.getRequestBody().readAllBytes());
            int status;
            try {
                status = handler.status(topic, request, headers.getFirst("accede-attempt").equals("1"));
            } catch (SQLException | CancellationException failed) {
                status = 500;
            }
            exchange.sendResponseHeaders(status, -1);
            exchange.close();
        });
        String command = "subscription add %s %1$s --url %s/%1$s".formatted(topic, RECEIVER);
        assertEquals(0, Support.cli(Path.of("."), command).waitFor());
        return topic;
    }

    /** Returns the first column, if the statement has one. */
    private static List<Integer> run(Connection connection, String sql, Object... parts) throws SQLException {
        var values = new ArrayList<Integer>();
        try (var statement = connection.createStatement()) {
            if (statement.execute(sql.formatted(parts))) {
                for (var rows = statement.getResultSet(); rows.next();) {
                    values.add(rows.getInt(1));
                }
            }
        }
        return values;
    }

    @ParameterizedTest
    @EnumSource
    void committedMessagesTakeEffectOnceAndInOrder(Stack stack) throws Exception {
        var received = new CopyOnWriteArrayList<Received>();
        var duplicates = new AtomicInteger();
        String topic = subscribe((name, request, isFirst) -> stack.inTransaction(connection -> {
            Received message = Messages.receive(connection, VERIFIER, name, request).orElse(null);
            if (message == null) {
                duplicates.incrementAndGet();
                return 204;
            }
            received.add(message);
            String version = message.text();
            run(connection, "INSERT INTO ledger (account, version) VALUES ('%s', %s)", message.key().get(), version);
            if (isFirst && version.equals("1")) {
                throw new CancellationException();
            }
            // As if the response were lost after the commit.
            return isFirst && version.equals("2") ? 500 : 204;
        }));

        var accounts = List.of(topic + "a", topic + "b");
        stack.inTransaction(local -> run(local, "INSERT INTO balance VALUES ('%s', 0), ('%s', 0)", accounts.toArray()));
        var senders = new ArrayList<Callable<Void>>();
        for (int n = 0; n < 12; n++) {
            String key = accounts.get(n % 2);
            boolean commits = n % 3 != 0;
            ReturningWork<Void> send = connection -> {
                run(connection, "UPDATE balance SET version = version + 1 WHERE id = '%s'", key);
                int version = run(connection, "SELECT version FROM balance WHERE id = '%s'", key).get(0);
                var message = Message.json(topic, String.valueOf(commits ? version : -1));
                Messages.publish(connection, message.key(key).header("note", AWKWARD));
                if (!commits) {
                    throw new CancellationException();
                }
                return null;
            };
            senders.add(() -> {
                try {
                    return stack.inTransaction(send);
                } catch (CancellationException rolledBack) {
                    return null;
                }
            });
        }
        for (var sender : THREADS.invokeAll(senders)) {
            sender.get();
        }

        Support.await("the last messages have arrived",
                () -> received.stream().filter(message -> message.text().equals("4")).count() >= 2);
        for (String account : accounts) {
            Callable<List<Integer>> ledger = () -> stack.inTransaction(
                    local -> run(local, "SELECT version FROM ledger WHERE account = '%s' ORDER BY id", account));
            Support.await("the last message has taken effect", () -> ledger.call().contains(4));
            assertEquals(List.of(1, 2, 3, 4), ledger.call());
        }
        assertTrue(duplicates.get() >= 2);
        for (Received message : received) {
            assertEquals(topic, message.topic());
            assertEquals(Map.of("note", AWKWARD, "content-type", "application/json"), message.headers());
        }
    }

    @ParameterizedTest
    @EnumSource
    void oneOfSeveralConcurrentDuplicatesIsNew(Stack stack) throws Exception {
        var id = UUID.randomUUID();
        Callable<Boolean> attempt = () -> stack.inTransaction(connection -> Messages.record(connection, id, "s"));
        int fresh = 0;
        for (var isNew : THREADS.invokeAll(Collections.nCopies(3, attempt))) {
            fresh += isNew.get() ? 1 : 0;
        }
        assertEquals(1, fresh);
    }

    @ParameterizedTest
    @EnumSource(names = {"HIBERNATE", "MARIADB"})
    void bodiesArriveUnchanged(Stack stack) throws Exception {
        var arrived = new ConcurrentHashMap<UUID, Received>();
        String topic = subscribe((name, request, isFirst) -> {
            Received message = VERIFIER.message(request);
            arrived.put(message.id(), message);
            return 204;
        });
        byte[] binary = new byte[65536];
        new Random(1).nextBytes(binary);
        List<UUID> ids = stack.inTransaction(connection -> List.of(
                Messages.publish(connection, Message.text(topic, "")),
                Messages.publish(connection, Message.bytes(topic, binary)),
                Messages.publish(connection, Message.text(topic, AWKWARD).key(AWKWARD))));
        Support.await("the messages have arrived", () -> arrived.size() == 3);
        var messages = ids.stream().map(arrived::get).toList();
        assertEquals("", messages.get(0).text());
        assertEquals(Optional.empty(), messages.get(0).key());
        assertArrayEquals(binary, messages.get(1).body());
        assertEquals(AWKWARD, messages.get(2).text());
        assertEquals(Optional.of(AWKWARD), messages.get(2).key());
    }

    private static Map<String, Object> signed(String id, String secret, int age) throws Exception {
        long at = Instant.now().getEpochSecond() - age;
        var mac = Mac.getInstance("HmacSHA256");
        mac.init(new SecretKeySpec(Base64.getDecoder().decode(secret.substring(6)), "HmacSHA256"));
        String signature = Base64.getEncoder().encodeToString(mac.doFinal((id + "." + at + ".{}").getBytes(UTF_8)));
        return new HashMap<>(Map.of("Webhook-Id", id, "WEBHOOK-TIMESTAMP", List.of("" + at),
                "webhook-signature", "v1a,AAAA v1," + signature, "ce-type", "t"));
    }

    private static void refuse(String reason, Map<String, ?> headers, byte[] body) {
        fails(VerificationException.class, reason, () -> VERIFIER.message(SignedRequest.of(headers, body)));
    }

    private static String fails(Class<? extends Exception> type, String reason, Executable code) {
        String message = assertThrows(type, code).getMessage();
        Support.assertContains(reason, message);
        return message;
    }

    @Test
    void forgedStaleAndTamperedRequestsAreRefused() throws Exception {
        String id = UUID.randomUUID().toString();
        String other = "whsec_" + "A".repeat(32);
        var rotated = new Verifier(other, SECRETS[0].substring(6));
        for (int sign : new int[] {-1, 1}) {
            assertEquals(id, rotated.verify(SignedRequest.of(signed(id, SECRETS[0], sign * 290), BODY)));
            refuse("5 minutes", signed(id, SECRETS[0], sign * 310), BODY);
        }
        refuse("no signature", signed(id, other, 0), BODY);
        refuse("no signature", signed(id, SECRETS[0], 0), "[]".getBytes(UTF_8));
        for (var change : List.of(List.of("Webhook-Id", UUID.randomUUID().toString(), "no signature"),
                List.of("WEBHOOK-TIMESTAMP", "soon", "malformed"), List.of("webhook-signature", "", "no header"),
                List.of("ce-type", "%zz", "malformed"))) {
            var headers = signed(id, SECRETS[0], 0);
            headers.put(change.get(0), change.get(1));
            refuse(change.get(2), headers, BODY);
        }
        for (String callback : List.of("0000026c8f400001-4-run", "check-" + id)) {
            assertEquals(callback, VERIFIER.verify(SignedRequest.of(signed(callback, SECRETS[0], 0), BODY)));
            refuse("not a message", signed(callback, SECRETS[0], 0), BODY);
        }
        fails(IllegalStateException.class, "already read", () -> SignedRequest.of(Map.of("Content-Length", "2"), null));
    }

    @Test
    void badSecretsAreRefusedAndNotShown() {
        for (String[] secrets : new String[][] {{}, {null}, {""}, {"whsec_hunter22"}, {SECRETS[0] + "hunter!"}}) {
            String message = fails(IllegalArgumentException.class, "secret", () -> new Verifier(secrets));
            assertFalse(message.contains("hunter"));
        }
    }

    private static String wide(int bytes) {
        return "\u00e9".repeat(bytes / 2) + "a".repeat(bytes % 2);
    }

    @Test
    void publishRefusesBadMessagesAndTransactions() throws Exception {
        Message largest = Message.text(wide(128), wide(65536)).key(wide(1024)).header("h", wide(16376));
        Map.<String, Executable>of(
                "topic is empty", () -> Message.text("", ""),
                "topic has 129 bytes", () -> Message.text(wide(129), ""),
                "key has 1025 bytes", () -> largest.key(wide(1025)),
                "NUL", () -> largest.key("\0"),
                "headers has 16385 bytes", () -> largest.header("h", wide(16377)),
                "body has 65537 bytes", () -> Message.text("t", wide(65537)),
                "surrogate", () -> Message.text("t", "\ud800"))
                .forEach((reason, code) -> fails(IllegalArgumentException.class, reason, code));
        try (var connection = new XidDataSource(Customers.driver("ACCEDE_TEST_PROXY_URL")).getConnection()) {
            Executable publish = () -> Messages.publish(connection, largest);
            fails(IllegalStateException.class, "not in a transaction", publish);
            fails(IllegalStateException.class, "not in a transaction",
                    () -> Messages.record(connection, UUID.randomUUID(), "s"));
            connection.setAutoCommit(false);
            XidContext.local(() -> Messages.publish(connection, largest));
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"DIRECT", "MARIADB"})
    void connectionThatCannotJoinIsRefusedInAGlobalTransaction(Stack stack) {
        Support.rollBack(() -> {
            fails(MessageException.class, "cannot join",
                    () -> stack.inTransaction(connection -> Messages.publish(connection, Message.text("t", ""))));
            fails(MessageException.class, "cannot join",
                    () -> stack.inTransaction(connection -> Messages.record(connection, UUID.randomUUID(), "s")));
        });
    }

    @Test
    void wrapperWithoutTheProxyCannotPublishInAGlobalTransaction() throws Exception {
        try (var connection = new XidDataSource(Customers.driver("ACCEDE_TEST_DIRECT_URL")).getConnection()) {
            connection.setAutoCommit(false);
            Support.rollBack(() -> assertThrows(SQLException.class, () -> {
                Messages.publish(connection, Message.text("t", ""));
                connection.commit();
            }));
        }
    }

    @Test
    void taskCannotPublishAfterARollback() throws Exception {
        Callable<UUID> publish = () -> factory.fromTransaction(
                session -> session.doReturningWork(connection -> Messages.publish(connection, Message.text("t", ""))));
        fails(MessageException.class, "too late", Support.outlivingRollback(publish)::call);
    }
}
