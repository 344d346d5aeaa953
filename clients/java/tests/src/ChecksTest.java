import accede.Accede;
import accede.Action;
import accede.Actions;
import accede.Key;
import accede.XidContext;
import accede.XidHttpClient;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class ChecksTest {
    private static final Accede ACCEDE = Support.ACCEDE;
    private static final Peer PEER = new Peer();
    private static final HttpClient PLAIN = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private static final HttpClient STRICT = XidHttpClient.strict(PLAIN);

    @AfterAll
    static void stop() {
        PEER.close();
    }

    private static HttpRequest request(String method, String answer) {
        return HttpRequest.newBuilder(URI.create(PEER.url(answer))).method(method, HttpRequest.BodyPublishers.noBody())
                .build();
    }

    @Test
    void callThatMayWriteMustConfirmTheXid() throws Exception {
        ACCEDE.transaction("passes", () -> {
            STRICT.send(request("POST", "200"), BodyHandlers.discarding());
            STRICT.send(request("POST", "307"), BodyHandlers.discarding());
            STRICT.send(request("GET", "unjoined"), BodyHandlers.discarding());
            XidContext.local(() -> STRICT.send(request("POST", "unjoined"), BodyHandlers.discarding()));
        });
        Support.assertFailsInTransaction("without confirming", () -> Support.assertFails("add the middleware",
                () -> STRICT.send(request("POST", "unjoined"), BodyHandlers.ofInputStream())));
    }

    @Test
    void streamMustBeReadToItsEnd() throws Exception {
        ACCEDE.transaction("reads",
                () -> STRICT.send(request("POST", "200"), BodyHandlers.ofInputStream()).body().readAllBytes());
        Support.assertFailsInTransaction("not read to its end",
                () -> STRICT.send(request("POST", "events"), BodyHandlers.ofInputStream()));
    }

    @Test
    void keyNeedsItsRequest() {
        Key.of(null, null);
        Support.assertFails("has no request", () -> Key.of("17", null));
    }

    private static void callAndConflictOnce(String method) throws Exception {
        var isRepeat = new AtomicBoolean();
        XidContext.retry(() -> {
            XidHttpClient.lenient(PLAIN).send(request(method, "200"), BodyHandlers.discarding());
            if (!isRepeat.getAndSet(true)) {
                throw new SQLException("a conflict", "40001");
            }
        });
    }

    @Test
    void retryMustNotRepeatALenientCallThatMayWrite() throws Exception {
        ACCEDE.transaction("reads", () -> callAndConflictOnce("GET"));
        Support.assertFailsInTransaction("a conflict", () -> callAndConflictOnce("POST"));
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void actionMustNotRunInAnOlderLocalTransaction(boolean autoCommit) throws Exception {
        var book = new Actions(ACCEDE, Receiver.URL, Receiver.SECRETS).define("seat.book", Integer.class, Integer.class)
                .cancel((call, seat) -> { }).run((call, seat) -> seat);
        Action<Exception> order = () -> book.call(1);
        try (var rows = new Customers(1, autoCommit); var connection = rows.source.getConnection()) {
            if (autoCommit) {
                ACCEDE.transaction("before", order);
                connection.setAutoCommit(false);
            }
            Support.assertFailsInTransaction("began before its global one", order);
            connection.commit();
            ACCEDE.transaction("after", order);
        }
    }

    @Test
    void returnedFutureMustHaveSucceeded() {
        ACCEDE.transaction("done", () -> CompletableFuture.completedStage(1));
        var task = new FutureTask<>(() -> {
            throw Support.SOLD_OUT;
        });
        Support.assertFails("was not done", () -> ACCEDE.transaction("early", () -> task));
        task.run();
        for (Object failed : List.of(task, CompletableFuture.failedFuture(Support.SOLD_OUT))) {
            Support.assertRolledBack("had failed", () -> ACCEDE.transaction("failed", () -> failed));
        }
    }

    @Test
    void neitherARollbackNorAStoredKeyPassesForTheRepeatOfAConflict() {
        try (var rows = new Customers(1, false)) {
            Action<Exception> swallow = () -> {
                try (var connection = rows.source.getConnection()) {
                    Support.assertSqlState("40001", () -> connection.createStatement()
                            .execute("DO $$ BEGIN RAISE serialization_failure; END $$"));
                    connection.rollback();
                    connection.setAutoCommit(true);
                }
            };
            Support.assertFailsInTransaction("was not repeated",
                    () -> ACCEDE.transaction("order", Key.of(rows.email(""), "tea").database(rows.source), swallow));
        }
    }
}
