import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.BeginException;
import accede.OutcomeUnknownException;
import accede.RolledBackException;
import accede.Xid;
import accede.XidContext;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpHandler;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.ProxySelector;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.BooleanSupplier;
import java.util.logging.Logger;
import java.util.regex.Pattern;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;

class CoordinatorTest {
    private static final String REAL = Support.variable("ACCEDE_COORDINATOR");
    private static final String SECURE = Support.variable("ACCEDE_TEST_SECURE_COORDINATOR");
    private static final Path CA = Path.of(Support.variable("ACCEDE_TEST_CA_FILE"));
    private static final String TOKEN = Support.variable("ACCEDE_TEST_TOKEN");
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    private final List<HttpServer> servers = new ArrayList<>();

    @AfterEach
    void stop() {
        servers.forEach(server -> server.stop(0));
    }

    private String serve(HttpHandler handler) throws IOException {
        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        server.createContext("/", handler);
        server.start();
        servers.add(server);
        return "http://127.0.0.1:" + server.getAddress().getPort();
    }

    private static void respond(HttpExchange exchange, int status, String body) throws IOException {
        exchange.sendResponseHeaders(status, 0);
        exchange.getResponseBody().write(body.getBytes(StandardCharsets.UTF_8));
        exchange.close();
    }

    private String responding(int status, String body) throws IOException {
        return serve(exchange -> respond(exchange, status, body));
    }

    /** Relays to the real coordinator, but drops the responses to one method while {@code lose} is true. */
    private Accede.Builder losing(String method, BooleanSupplier lose) throws IOException {
        return Accede.builder().coordinator(serve(exchange -> {
            var request = HttpRequest.newBuilder(URI.create(REAL + exchange.getRequestURI()))
                    .header("Content-Type", "application/json")
                    .POST(HttpRequest.BodyPublishers.ofByteArray(exchange.getRequestBody().readAllBytes()));
            var response = HTTP.sendAsync(request.build(), HttpResponse.BodyHandlers.ofString()).join();
            if (exchange.getRequestURI().getPath().endsWith(method) && lose.getAsBoolean()) {
                exchange.close();
            } else {
                respond(exchange, response.statusCode(), response.body());
            }
        }));
    }

    private static Xid commit(Accede accede) {
        return accede.transaction("empty", Support::xid);
    }

    @Test
    void failsOverAndRemembersTheMemberThatAnswers() throws IOException {
        var hung = new AtomicInteger();
        var accede = Accede.builder().coordinator(String.join(", ",
                serve(exchange -> {
                    hung.incrementAndGet();
                    exchange.sendResponseHeaders(200, 100);
                }),
                responding(503, "{\"refusal\": \"NOT_LEADER\", \"message\": \"an election is in progress\"}"),
                responding(502, "<html lang=\"en"),
                REAL.replace("http://", ""))).build();
        commit(accede);
        commit(accede);
        assertEquals(1, hung.get());
    }

    @Test
    void lastAttemptsTimeoutDoesNotHideTheCause() throws IOException {
        var attempts = new AtomicInteger();
        var accede = Accede.builder().commitTimeout(Duration.ofSeconds(3)).coordinator(serve(exchange -> {
            if (attempts.incrementAndGet() == 1) {
                respond(exchange, 503, "{\"message\": \"the disk is full\"}");
            }
        })).build();
        var unknown = assertThrows(OutcomeUnknownException.class, () -> accede.commit(commit(Support.ACCEDE)));
        Support.assertContains("the disk is full", unknown.getMessage());
    }

    @Test
    void lostCommitResponseIsRetried() throws IOException {
        var commits = new AtomicInteger();
        commit(losing("Commit", () -> commits.incrementAndGet() < 3).build());
        assertEquals(3, commits.get());
    }

    @Test
    void unknownOutcomeCanBeResolved() throws IOException {
        var accede = losing("Commit", () -> true).commitTimeout(Duration.ofMillis(200)).build();
        var unknown = assertThrows(OutcomeUnknownException.class, () -> commit(accede));
        Support.assertContains("accede tx why " + unknown.xid(), unknown.getMessage());
        Support.ACCEDE.commit(unknown.xid());
    }

    @Test
    void failedRollbackKeepsTheException() throws IOException {
        var accede = Accede.builder().coordinator(serve(exchange -> {
            boolean isBegin = exchange.getRequestURI().getPath().endsWith("Begin");
            respond(exchange, isBegin ? 200 : 403, "{\"xid\": \"7\"}");
        }));
        assertSame(Support.SOLD_OUT, assertThrows(Exception.class, () -> accede.build().transaction("fails", () -> {
            throw Support.SOLD_OUT;
        })));
    }

    @Test
    void theDecisionCountsNotTheStatus() throws IOException {
        commitWith("'status': 'STATUS_STUCK', 'decision': 'DECISION_COMMIT', 'reason': null");
        var error = assertThrows(RolledBackException.class, () -> commitWith("'status': 'STATUS_STUCK', "
                + "'reason': {'detail': '\\'decision\\': \\u00e4\\n\\\\'}, 'decision': 'DECISION_ROLL_BACK'"));
        assertEquals("\"decision\": ä\n\\", error.detail());
        assertThrows(OutcomeUnknownException.class,
                () -> commitWith("'status': 'STATUS_DELEGATED', 'decision': 'DECISION_UNSPECIFIED'"));
    }

    @Test
    void transactionIsNotRetriedUnlessItsUndoHasEnded() throws IOException {
        for (var expected : Map.of("ROLLED_BACK", 3, "STUCK", 1, "ROLLING_BACK", 1).entrySet()) {
            String address = responding(200, "{\"xid\": \"7\", \"decision\": \"DECISION_ROLL_BACK\","
                    + " \"status\": \"STATUS_" + expected.getKey() + "\"}");
            var accede = Accede.builder().coordinator(address).undoWait(Duration.ofMillis(50)).build().withRetries(2);
            var runs = new AtomicInteger();
            assertThrows(SQLException.class, () -> accede.transaction("stops", () -> {
                runs.incrementAndGet();
                throw new SQLException("deadlock detected", "40P01");
            }));
            assertEquals(expected.getValue(), runs.get());
        }
    }

    private void commitWith(String fields) throws IOException {
        String address = responding(200, ("{'xid': '7', " + fields + "}").replace('\'', '"'));
        Accede.builder().coordinator(address).commitTimeout(Duration.ofSeconds(2)).build().commit(new Xid(7));
    }

    @Test
    void commitHooksWaitWhileTheRowsAreHidden() throws Exception {
        var polls = new AtomicInteger();
        var accede = Accede.builder().coordinator(serve(exchange -> {
            boolean isPoll = exchange.getRequestURI().getPath().endsWith("GetOutcome");
            boolean isHidden = !isPoll || polls.incrementAndGet() < 3;
            respond(exchange, 200, "{\"xid\": \"7\", \"decision\": \"DECISION_COMMIT\", \"hidden\": " + isHidden + "}");
        })).build();
        var pollsAtHook = new AtomicInteger();
        accede.transaction("hidden", () -> XidContext.afterCommit(() -> pollsAtHook.set(polls.get())));
        assertTrue(Accede.awaitHooks(Duration.ofMinutes(1)));
        assertEquals(3, pollsAtHook.get());
    }

    @Test
    void retriesNeedAConfirmedRollback() throws IOException {
        var runs = new AtomicInteger();
        String answer = "{\"xid\":\"7\",\"decision\":\"DECISION_ROLL_BACK\",\"retryable\":true,"
                + "\"status\":\"STATUS_ROLLED_BACK\"}";
        var confirmed = Accede.builder().coordinator(responding(200, answer)).undoWait(Duration.ZERO).build();
        assertTrue(assertThrows(RolledBackException.class,
                () -> confirmed.withRetries(2).transaction("victim", runs::incrementAndGet)).isRetryable());
        assertEquals(3, runs.getAndSet(0));

        var unconfirmed = Accede.builder().coordinator(serve(exchange -> respond(exchange,
                exchange.getRequestURI().getPath().endsWith("Begin") ? 200 : 403, answer))).build().withRetries(2);
        assertThrows(OutcomeUnknownException.class, () -> unconfirmed.transaction("unknown", runs::incrementAndGet));
        assertThrows(SQLException.class, () -> unconfirmed.transaction("fails", () -> {
            runs.incrementAndGet();
            throw new SQLException("deadlock detected", "40P01");
        }));
        assertEquals(2, runs.get());
    }

    @Test
    void ignoresTheDefaultProxy() throws IOException {
        var proxy = URI.create(responding(403, ""));
        var before = ProxySelector.getDefault();
        ProxySelector.setDefault(ProxySelector.of(new InetSocketAddress(proxy.getHost(), proxy.getPort())));
        try {
            commit(Accede.fromEnvironment());
        } finally {
            ProxySelector.setDefault(before);
        }
    }

    @Test
    void tokenFileCanBeRotated(@TempDir Path directory) throws IOException {
        Path file = Files.writeString(directory.resolve("token"), "outdated-secret\n");
        var accede = Accede.builder().coordinator(SECURE).ca(CA).tokenFile(file).build();
        String message = assertThrows(BeginException.class, () -> commit(accede)).getMessage();
        Support.assertContains("HTTP 401", message);
        assertFalse(message.contains("outdated-secret"));
        Files.writeString(file, "\ufeff" + TOKEN + "\r\n");
        commit(accede);
        Files.write(file, ("\ufeff" + TOKEN + "\r\n").getBytes("UTF-16LE"));
        message = assertThrows(BeginException.class, () -> commit(accede)).getMessage();
        Support.assertContains("save it as UTF-8", message);
    }

    @Test
    void authenticatesWithACertificate(@TempDir Path home) throws Exception {
        assertEquals(0, Support.cli(home, "tls create . --members localhost --clients app").waitFor());
        Files.writeString(home.resolve("clients"), "app decide\n");
        var daemon = Support.cli(home, "serve --listen 127.0.0.1:0 --data-dir data --segment-bytes 8MiB "
                + "--clients-file clients --tls-ca ca.pem --tls-certificate localhost.pem --tls-key localhost.key");
        try {
            String port = new Scanner(daemon.getInputStream()).findWithinHorizon("(?<=127.0.0.1:)[1-9]\\d*", 0);
            commit(Accede.builder().coordinator("https://localhost:" + port).ca(home.resolve("ca.pem"))
                    .certificate(home.resolve("app.pem"), home.resolve("app.key")).build());
        } finally {
            daemon.destroyForcibly().waitFor();
        }
    }

    @Test
    void unknownAuthorityIsRejected() {
        var accede = Accede.builder().coordinator(SECURE).token(TOKEN).build();
        Support.assertContains("certif", assertThrows(BeginException.class, () -> commit(accede)).getMessage());
    }

    @Test
    void readsTheEnvironmentAndNeedsNoOtherJar() throws Exception {
        String classPath = String.join(":", List.of(System.getProperty("java.class.path").split(":")).subList(0, 2));
        var child = new ProcessBuilder("java", "-XX:TieredStopAtLevel=1", "-cp", classPath, Child.class.getName());
        child.environment().putAll(
                Map.of("ACCEDE_COORDINATOR", SECURE, "ACCEDE_CLIENT_CA", CA.toString(), "ACCEDE_CLIENT_TOKEN", TOKEN));
        assertEquals(0, child.inheritIO().start().waitFor());
    }

    interface Child {
        static void main(String[] arguments) {
            for (int attempt = 1; ; attempt++) {
                try {
                    Accede.fromEnvironment().transaction("secure", () -> { });
                    return;
                } catch (BeginException error) {
                    // On a busy machine, a new JVM can take all of a begin's time to load TLS.
                    if (attempt == 10 || !error.getMessage().contains("no response in time")) {
                        throw error;
                    }
                }
            }
        }
    }

    @Test
    void invalidSettingsAreRefusedWithoutTheirSecrets() throws IOException {
        String address = responding(500, "");
        Map.of(
                "not a coordinator address", Accede.builder().coordinator(address + "/path"),
                "use http://HOST:PORT", Accede.builder().coordinator(address + ","),
                "must not contain", Accede.builder().coordinator(address.replace("//", "//ann:secret@")),
                "without TLS", Accede.builder().coordinator(address.replace("127.0.0.1", "0.0.0.0")).token("secret"),
                "one line", Accede.builder().token("secret\nsecret"),
                "token file", Accede.builder().tokenFile(Path.of("secret")),
                "no PEM certificate", Accede.builder().ca(Path.of("pom.xml")),
                "PKCS #8", Accede.builder().certificate(CA, CA),
                "set both", Accede.builder().certificate(null, Path.of("secret"))
        ).forEach((part, builder) -> {
            String message = assertThrows(IllegalArgumentException.class, builder::build).getMessage();
            Support.assertContains(part, message);
            assertFalse(message.contains("secret"), message);
        });
    }

    @Test
    void hooksOfAnUnknownOutcomeRunOnceItIsKnown() throws Exception {
        var accede = losing("Commit", () -> true).commitTimeout(Duration.ofSeconds(2)).build();
        var ran = new CountDownLatch(1);
        assertThrows(OutcomeUnknownException.class,
                () -> accede.transaction("unknown", () -> XidContext.afterCommit(ran::countDown)));
        ran.await();
    }

    @Test
    void waitForTheUndoIsBoundedAndKeepsTheException() throws IOException {
        var polls = new AtomicInteger();
        var builder = Accede.builder().coordinator(serve(exchange -> {
            polls.addAndGet(exchange.getRequestURI().getPath().endsWith("GetOutcome") ? 1 : 0);
            respond(exchange, 200, "{'xid': '7', 'status': 'STATUS_ROLLING_BACK', 'decision': 'DECISION_ROLL_BACK'}"
                    .replace('\'', '"'));
        }));
        assertThrows(RolledBackException.class, () -> commit(builder.undoWait(Duration.ZERO).build()));
        assertEquals(0, polls.get());
        assertThrows(RolledBackException.class, () -> commit(builder.undoWait(Duration.ofSeconds(1)).build()));
        assertTrue(polls.get() > 0);
    }

    @Test
    void eachRollbackReasonOfTheProtocolHasAText() throws IOException {
        Path file = Path.of(System.getProperty("repository"), "proto/proto/accede/v1/common.proto");
        String proto = Files.readString(file);
        String codes = proto.substring(proto.indexOf("message RollBackReason"));
        var found = Pattern.compile("([A-Z_]+) = ").matcher(codes.substring(0, codes.indexOf('}'))).results().toList();
        assertFalse(found.isEmpty());
        for (var code : found) {
            var error = assertThrows(RolledBackException.class, () -> commitWith(
                    "'decision': 'DECISION_ROLL_BACK', 'reason': {'code': '" + code.group(1) + "'}"));
            assertEquals(code.group(1), error.code());
            assertFalse(error.getMessage().contains(error.code()), error.getMessage());
        }
    }

    @Test
    void hooksOutlastAnOutageThatIsLoggedWithTheVariable() throws Exception {
        var hasWarned = new AtomicBoolean();
        var log = Logger.getLogger("accede.OutcomePoller");
        log.setFilter(record -> {
            hasWarned.compareAndSet(false, record.getMessage().contains("ACCEDE_COORDINATOR"));
            return false;
        });
        try {
            var ran = new CountDownLatch(1);
            Runnable register = () -> XidContext.afterCommit(ran::countDown);
            var accede = losing("GetOutcome", () -> !hasWarned.get()).build();
            Xid xid = Support.begin();
            // The block takes its client from the enclosing transaction.
            accede.transaction("lends its client", () -> XidContext.with(xid, register::run));
            accede.commit(xid);
            ran.await();
        } finally {
            log.setFilter(null);
        }
    }
}
