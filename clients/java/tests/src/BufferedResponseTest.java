import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Action;
import accede.Outcome;
import accede.StrictCall;
import accede.Xid;
import accede.XidContext;
import accede.XidFilter;
import accede.XidHttpClient;
import jakarta.servlet.AsyncContext;
import jakarta.servlet.AsyncListener;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.io.StringReader;
import java.lang.reflect.Proxy;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.sql.Connection;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;
import java.util.stream.Stream;
import java.util.zip.GZIPInputStream;
import java.util.zip.GZIPOutputStream;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;
import org.junit.jupiter.params.provider.MethodSource;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.PGConnection;

class BufferedResponseTest {
    private static final int MIB = 1 << 20;
    private static final HttpClient CLIENT = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private static final Container CONTAINER = new Container(new Service(), 4);
    private static volatile Handler handler;

    private final Customers rows = new Customers(2, false);
    private Xid xid;

    interface Handler {
        void handle(HttpServletRequest request, HttpServletResponse response) throws Exception;
    }

    private static final class Service extends HttpServlet {
        private static final long serialVersionUID = 1;

        @Override
        protected void service(HttpServletRequest request, HttpServletResponse response) throws ServletException {
            try {
                handler.handle(request, response);
            } catch (Exception error) {
                throw new ServletException(error);
            }
        }
    }

    @BeforeEach
    void begin() throws IOException {
        xid = Support.begin();
    }

    @AfterEach
    void end() {
        Support.ACCEDE.rollBack(xid, "the test is over");
        rows.close();
    }

    @AfterAll
    static void stop() throws Exception {
        CONTAINER.stop();
    }

    private HttpRequest request(Handler next) {
        handler = next;
        return HttpRequest.newBuilder(CONTAINER.url("/any/")).headers(Support.joining(xid))
                .POST(HttpRequest.BodyPublishers.noBody()).build();
    }

    private HttpResponse<String> post(Handler next) throws Exception {
        return CLIENT.send(request(next), BodyHandlers.ofString());
    }

    private static void assertReplaced(String reason, HttpResponse<String> response) {
        assertEquals(424, response.statusCode());
        Support.assertContains(reason, response.body());
        Support.assertContains("text/plain", response.headers().firstValue("content-type").orElse(""));
    }

    private static Runnable unchecked(Action<Exception> action) {
        return () -> {
            try {
                action.run();
            } catch (Exception error) {
                throw new IllegalStateException(error);
            }
        };
    }

    /** Each would commit a response that is not held. */
    static Stream<Handler> successes() {
        return Stream.of(
                (request, response) -> response.flushBuffer(),
                (request, response) -> response.sendRedirect("/elsewhere"),
                (request, response) -> response.sendRedirect("/elsewhere", 303),
                (request, response) -> response.sendError(304),
                (request, response) -> response.getOutputStream().write(new byte[MIB]),
                (request, response) -> {
                    response.setContentLength(2);
                    response.getWriter().append("ok").close();
                });
    }

    @ParameterizedTest
    @MethodSource("successes")
    void successIsReplacedIfItsLocalTransactionThenRollsBack(Handler respond) throws Exception {
        var response = post((request, held) -> {
            try (var connection = rows.source.getConnection()) {
                rows.insert(connection, "dropped");
                held.setHeader("receipt", "17");
                respond.handle(request, held);
            }
        });
        assertReplaced("rolled back its writes", response);
        assertEquals(Optional.empty(), response.headers().firstValue("receipt"));
    }

    @ParameterizedTest
    @MethodSource("successes")
    void heldResponseArrivesAsItWouldWithoutAnXid(Handler respond) throws Exception {
        var held = post((request, response) -> {
            // A redirect before any write is refused.
            rows.insert("kept");
            respond.handle(request, response);
        });
        handler = respond;
        var plain = CLIENT.send(HttpRequest.newBuilder(CONTAINER.url("/unfiltered/")).build(), BodyHandlers.ofString());
        assertEquals(plain.statusCode(), held.statusCode());
        assertEquals(plain.headers().firstValue("location"), held.headers().firstValue("location"));
        assertEquals(plain.body(), held.body());
    }

    @Test
    void textKeepsItsEncoding() throws Exception {
        assertEquals("für 😀", post((request, response) -> {
            response.setContentType("text/plain; charset=utf-16");
            response.getWriter().print("dropped");
            response.resetBuffer();
            response.getWriter().print("für 😀");
        }).body());
    }

    @Test
    void replacementKeepsTheTextOfARollbackOnlyHandler() throws Exception {
        var response = post((request, held) -> {
            held.setContentType("application/json;charset=utf-16");
            held.setHeader("Set-Cookie", "paid=1");
            held.getWriter().append("\"thé is sold out\"").flush();
            XidContext.rollBackOnly("asked");
        });
        assertEquals(424, response.statusCode());
        assertEquals("\"thé is sold out\"", response.body());
        Support.assertContains("application/json", response.headers().firstValue("content-type").orElse(""));
        assertEquals(List.of("1"), response.headers().allValues(StrictCall.ROLLBACK_ONLY_HEADER));
        assertEquals(List.of(), response.headers().allValues("set-cookie"));
    }

    @Test
    void replacementKeepsACompressedBody() throws Exception {
        var response = CLIENT.send(request((request, held) -> {
            XidContext.rollBackOnly("asked");
            held.setHeader("Content-Encoding", "gzip");
            try (var compressed = new GZIPOutputStream(held.getOutputStream())) {
                compressed.write(7);
            }
        }), BodyHandlers.ofInputStream());
        assertEquals(424, response.statusCode());
        assertEquals(List.of("gzip"), response.headers().allValues("content-encoding"));
        try (var body = new GZIPInputStream(response.body())) {
            assertEquals(7, body.read());
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void replacementDropsAnIncompleteBody(boolean isStream) throws Exception {
        assertReplaced("asked", post((request, response) -> {
            XidContext.rollBackOnly("asked");
            response.getOutputStream().print("half");
            if (!isStream) {
                throw Support.SOLD_OUT;
            }
            response.getOutputStream().write(new byte[MIB]);
        }));
    }

    @Test
    void errorsAreNotReplaced() throws Exception {
        var response = post((request, held) -> {
            XidContext.rollBackOnly("asked");
            held.sendError(409, "sold out");
        });
        assertEquals(409, response.statusCode());
        Support.assertContains("sold out", response.body());
    }

    @Test
    void failureAfterTheResponseReplacesIt() throws Exception {
        assertReplaced("after it had produced its response", post((request, response) -> {
            response.getWriter().append("ok").flush();
            throw Support.SOLD_OUT;
        }));
    }

    @Test
    void swallowedCommitFailureReplacesTheResponse() throws Exception {
        assertReplaced("failed to commit", post((request, response) -> {
            try (var connection = rows.source.getConnection()) {
                rows.insert(connection, "refused");
                response.getWriter().print("ok");
                Support.ACCEDE.rollBack(xid, "so that the commit fails");
                Support.assertSqlState("40000", connection::commit);
            }
        }));
    }

    @Test
    void rollbackBeforeTheResponseIsTheApplicationsBusiness() throws Exception {
        assertEquals("ok", post((request, response) -> {
            try (var connection = rows.source.getConnection()) {
                rows.insert(connection, "dropped");
                connection.rollback();
                connection.createStatement().execute("SELECT 1");
                response.getWriter().print("ok");
            }
        }).body());
    }

    @Test
    void openWriteReplacesTheResponse() throws Exception {
        try (Connection connection = rows.source.getConnection()) {
            assertReplaced("still open", post((request, response) -> {
                rows.insert(connection, "pending");
                response.getWriter().print("ok");
            }));
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void errorOfARollbackOnlyRequestIsMarked(boolean isErrorPage) throws Exception {
        assertTrue(post((request, response) -> {
            XidContext.rollBackOnly("asked");
            if (isErrorPage) {
                response.sendError(404);
            } else {
                response.setStatus(404);
            }
        }).headers().firstValue("x-accede-rollback-only").isPresent());
    }

    static Stream<Handler> lateObjections() {
        return Stream.of(
                (request, response) -> {
                    response.sendError(404);
                    XidContext.rollBackOnly("asked");
                },
                (request, response) -> {
                    XidContext.rollBackOnly("asked");
                    throw Support.SOLD_OUT;
                },
                (request, response) -> request.startAsync().setTimeout(1),
                (request, response) -> {
                    AsyncContext async = request.startAsync();
                    StrictCall.begin("never ends");
                    response.sendError(404);
                    async.complete();
                });
    }

    @ParameterizedTest
    @MethodSource("lateObjections")
    void containersErrorPageIsMarked(Handler fail) throws Exception {
        var response = post(fail);
        assertTrue(response.statusCode() >= 400);
        assertEquals(Optional.of("1"), response.headers().firstValue(StrictCall.ROLLBACK_ONLY_HEADER));
    }

    @Test
    void transactionJoinsAReleasedStreamUntilTheRequestIsOver() throws Exception {
        Callable<Xid> inner = () -> Support.ACCEDE.transaction("inner", Support::xid);
        var later = new CompletableFuture<Callable<Xid>>();
        assertEquals(xid.toString(), post((request, response) -> {
            response.setContentType("text/event-stream");
            response.flushBuffer();
            response.getWriter().print(inner.call());
            later.complete(XidContext.carry(inner));
        }).body());
        Future<Xid> begun = Support.startUntilItWaits(later.get());
        Support.ACCEDE.commit(xid);
        assertNotEquals(xid, begun.get());
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void localByDefaultOutlivesItsRequest(boolean isAsync) throws Exception {
        var later = new CompletableFuture<Callable<Object>>();
        handler = (request, response) -> {
            later.complete(XidContext.carry(Executors.callable(unchecked(() -> rows.insert("late")))));
            if (!isAsync) {
                rows.insert("in time");
                return;
            }
            AsyncContext async = request.startAsync();
            async.start(unchecked(() -> {
                rows.insert("in time");
                async.complete();
            }));
        };
        CLIENT.send(HttpRequest.newBuilder(CONTAINER.url("/strict/")).build(), BodyHandlers.discarding());
        later.get().call();
        rows.expect("in time", "late");
    }

    @Test
    void listenerThatPrecedesTheResponseDoesNotWaitForTheDecision() throws Exception {
        var hasRead = new CompletableFuture<Boolean>();
        var listener = (AsyncListener) Proxy.newProxyInstance(getClass().getClassLoader(),
                new Class<?>[] {AsyncListener.class}, (self, method, arguments) -> {
                    try (var connection = rows.source.getConnection()) {
                        return hasRead.complete(connection.createStatement().execute("SELECT FROM customer"));
                    }
                });
        post((request, response) -> {
            AsyncContext async = request.startAsync();
            async.addListener(listener);
            async.complete();
        });
        assertTrue(hasRead.get());
        assertEquals(Outcome.ACTIVE, Support.ACCEDE.outcome(xid));
    }

    @Test
    void asyncTaskMayCommitAfterItHasCompleted() throws Exception {
        assertEquals("ok", post((request, response) -> {
            AsyncContext async = request.startAsync();
            async.start(unchecked(() -> {
                async.getResponse().getWriter().append("ok").flush();
                async.complete();
                rows.insert("kept");
            }));
        }).body());
        Support.ACCEDE.commit(xid);
        rows.expect("kept");
    }

    @Test
    void asyncTaskThatStillWaitsForAThreadHoldsTheResponse() throws Exception {
        var busy = new Container(new Service(), 1);
        try {
            HttpRequest queueing = request((request, response) -> {
                AsyncContext async = request.startAsync();
                async.start(unchecked(() -> rows.insert("kept")));
                async.complete();
            });
            var toBusy = HttpRequest.newBuilder(queueing, (name, value) -> true).uri(busy.url("/any/")).build();
            assertEquals(200, CLIENT.send(toBusy, BodyHandlers.discarding()).statusCode());
            Support.ACCEDE.commit(xid);
            rows.expect("kept");
        } finally {
            busy.stop();
        }
    }

    @Test
    void dispatchEndsTheResponseWhileItsTaskIsStillRunning() throws Exception {
        var hasArrived = new CountDownLatch(1);
        assertReplaced("asked", post((request, response) -> {
            if (request.getDispatcherType() == DispatcherType.ASYNC) {
                XidContext.rollBackOnly("asked");
                return;
            }
            AsyncContext async = request.startAsync();
            async.start(unchecked(() -> {
                async.dispatch();
                hasArrived.await();
            }));
        }));
        hasArrived.countDown();
    }

    @Test
    void asyncResponseFromAnotherThreadIsChecked() throws Exception {
        assertReplaced("asked", post((request, response) -> {
            AsyncContext async = request.startAsync();
            new Thread(XidContext.carry(unchecked(() -> {
                async.getResponse().flushBuffer();
                XidContext.rollBackOnly("asked");
                async.complete();
            }))).start();
        }));
    }

    @Test
    void asyncTimeoutIsNoSuccess() throws Exception {
        assertTrue(post((request, response) -> {
            response.getWriter().append("ok").flush();
            request.startAsync().setTimeout(1);
        }).statusCode() >= 400);
    }

    @Test
    void eventsAreReleasedAtOnceAndMayStillRead() throws Exception {
        var hasArrived = new CountDownLatch(1);
        var lines = CLIENT.send(request((request, response) -> {
            response.setContentType("text/event-stream");
            response.getWriter().append("first\n").flush();
            hasArrived.await();
            try (var connection = rows.source.getConnection()) {
                response.getWriter().print(connection.createStatement().execute("SELECT FROM customer"));
            }
        }), BodyHandlers.ofLines()).body();
        hasArrived.countDown();
        assertEquals(List.of("first", "true"), lines.toList());
    }

    @Test
    void streamIsCheckedWhenItIsReleased() throws Exception {
        assertReplaced("asked", post((request, response) -> {
            XidContext.rollBackOnly("asked");
            response.getOutputStream().write(new byte[MIB + 1]);
        }));
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void streamIsAbortedEvenIfItsRefusedWriteIsSwallowed(boolean isAsync) throws Exception {
        var error = assertThrows(IOException.class, () -> post((request, response) -> {
            AsyncContext async = isAsync ? request.startAsync() : null;
            response.setContentLength(2 * MIB);
            response.getOutputStream().write(new byte[2 * MIB]);
            Support.assertSqlState("0A000", () -> rows.insert("late"));
            response.getOutputStream().close();
            if (isAsync) {
                async.complete();
            }
        }));
        assertFalse(error.getMessage().contains("no bytes"), error.getMessage());
        rows.expect();
    }

    @Test
    void requestWithoutAnXidIsNotHeld() throws Exception {
        var hasArrived = new CountDownLatch(1);
        handler = (request, response) -> {
            response.flushBuffer();
            hasArrived.await();
        };
        var body = CLIENT.send(HttpRequest.newBuilder(CONTAINER.url("/any/")).build(), BodyHandlers.ofLines()).body();
        hasArrived.countDown();
        assertEquals(0, body.count());
    }

    static Stream<Handler> failures() {
        return Stream.of(
                (request, response) -> response.sendError(503),
                (request, response) -> request.startAsync().setTimeout(1),
                (request, response) -> {
                    throw Support.SOLD_OUT;
                });
    }

    @ParameterizedTest
    @MethodSource("failures")
    void failureAfterAWriteRollsBackOrElseIsReplaced(Handler fail) throws Exception {
        HttpRequest failing = request((request, response) -> {
            rows.insert(request.getQueryString());
            fail.handle(request, response);
        });
        var copy = HttpRequest.newBuilder(failing, (name, value) -> true);
        try (var relay = new Relay()) {
            var relayed = new Container(new Service(), 2, new XidFilter().client(relay.client));
            try {
                relay.failing.put("Transactions/RollBack", 503);
                assertReplaced("must roll back",
                        CLIENT.send(copy.uri(relayed.url("/any/?first")).build(), BodyHandlers.ofString()));
                assertEquals(List.of("Transactions/RollBack"), relay.calls);
            } finally {
                relayed.stop();
            }
        }
        var response = CLIENT.send(copy.uri(CONTAINER.url("/any/?second")).build(), BodyHandlers.ofString());
        assertTrue(response.statusCode() >= 500);
        Support.assertContains("POST /any/ wrote, and then", Support.why(xid));
        Support.assertContains("XidContext.safeToRepeat", Support.why(xid));
    }

    @ParameterizedTest
    @MethodSource("failures")
    void failureOfARequestThatIsSafeToRepeatLeavesTheTransactionAlone(Handler fail) throws Exception {
        var answer = post((request, response) -> {
            XidContext.safeToRepeat();
            rows.insert("kept");
            fail.handle(request, response);
        });
        assertTrue(answer.statusCode() >= 500);
        assertEquals(List.of("0"), answer.headers().allValues("x-accede-written"));
        assertEquals(List.of(), answer.headers().allValues(StrictCall.ROLLBACK_ONLY_HEADER));
        Support.ACCEDE.commit(xid);
        rows.expect("kept");
    }

    @Test
    void streamThatIsSafeToRepeatIsAbortedWithoutARollback() {
        assertThrows(IOException.class, () -> post((request, response) -> {
            XidContext.safeToRepeat();
            rows.insert("kept");
            response.getOutputStream().write(new byte[2 * MIB]);
            response.setStatus(500);
        }));
        assertEquals(Outcome.ACTIVE, Support.ACCEDE.outcome(xid));
    }

    @Test
    void pendingWorkOfARequestThatIsSafeToRepeatRollsBack() throws Exception {
        try (Connection connection = rows.source.getConnection()) {
            post((request, response) -> {
                XidContext.safeToRepeat();
                rows.insert(connection, "pending");
                throw Support.SOLD_OUT;
            });
            assertEquals(Outcome.ROLLED_BACK, Support.ACCEDE.outcome(xid));
        }
    }

    @Test
    void streamThatIsAbortedAfterAWriteRollsBack() {
        assertThrows(IOException.class, () -> post((request, response) -> {
            rows.insert("undone");
            response.getOutputStream().write(new byte[2 * MIB]);
            response.setStatus(500);
        }));
        assertEquals(Outcome.ROLLED_BACK, Support.ACCEDE.outcome(xid));
    }

    @Test
    void tooManyRequestsAfterAWriteRollsBack() throws Exception {
        post((request, response) -> {
            rows.insert("undone");
            response.setStatus(429);
        });
        assertEquals(Outcome.ROLLED_BACK, Support.ACCEDE.outcome(xid));
    }

    @Test
    void callerMayLeaveAStreamThatHasWritten() throws Exception {
        var hasEnded = new CountDownLatch(1);
        HttpRequest endless = request((request, response) -> {
            rows.insert("kept");
            while (true) {
                response.getOutputStream().write(new byte[MIB]);
            }
        });
        var watched = new Container(new Service(), 2, (request, response, chain) -> {
            assertThrows(ServletException.class, () -> new XidFilter().doFilter(request, response, chain));
            hasEnded.countDown();
        });
        try {
            var copy = HttpRequest.newBuilder(endless, (name, value) -> true).uri(watched.url("/any/"));
            CLIENT.send(copy.build(), BodyHandlers.ofInputStream()).body().close();
            hasEnded.await();
        } finally {
            watched.stop();
        }
        assertEquals(Outcome.ACTIVE, Support.ACCEDE.outcome(xid));
    }

    private void assertWritten(String expected, Action<Exception> work) throws Exception {
        var answer = post((request, response) -> {
            response.addHeader("x-accede-written", "forwarded");
            work.run();
        });
        assertEquals(200, answer.statusCode(), answer.body());
        assertEquals(List.of(expected), answer.headers().allValues("x-accede-written"));
    }

    @Test
    void copyAndLenientCallsCountAsWrites() throws Exception {
        assertWritten("1", () -> {
            try (var connection = rows.source.getConnection()) {
                connection.setAutoCommit(true);
                connection.unwrap(PGConnection.class).getCopyAPI()
                        .copyIn("COPY customer (email) FROM STDIN", new StringReader(rows.email("copied")));
            }
        });
        try (var peer = new Peer()) {
            var lenient = XidHttpClient.lenient(CLIENT);
            var call = HttpRequest.newBuilder(URI.create(peer.url("200")));
            assertWritten("0", () -> lenient.send(call.GET().build(), BodyHandlers.discarding()));
            assertWritten("1", () -> lenient.send(call.DELETE().build(), BodyHandlers.discarding()));
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"MYSQL", "MARIADB_PREPARED"})
    void onlyCommittedRowsCountAsWritesOnMySql(Items.Driver driver) throws Exception {
        try (var items = new Items(driver, Items.PROXY, 1)) {
            assertWritten("0", () -> {
                try (var connection = items.source.getConnection()) {
                    XidContext.local(() -> items.add(connection, "local"));
                    items.run(connection, "DELETE FROM item WHERE name = 'absent'");
                    connection.setAutoCommit(false);
                    var savepoint = connection.setSavepoint();
                    items.add(connection, "dropped");
                    connection.rollback(savepoint);
                    connection.rollback();
                    items.run(connection, "SELECT * FROM item FOR UPDATE");
                    connection.commit();
                }
            });
            assertWritten("1", () -> items.run("DELETE FROM item"));
            assertWritten("1", () -> {
                try (var connection = items.begin()) {
                    items.add(connection, "kept");
                    connection.commit();
                }
            });
        }
    }
}
