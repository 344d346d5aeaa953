import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.StrictCall;
import accede.Xid;
import accede.XidContext;
import accede.XidFilter;
import accede.XidHttpClient;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandlers;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Two layers of the filter, and requests with a call id. */
class RepeatedCallsTest {
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1)
            .followRedirects(HttpClient.Redirect.NORMAL).build();
    private static final Customers ROWS = new Customers(2, true);
    private static final Relay RELAY = new Relay();
    private static final AtomicInteger RUNS = new AtomicInteger();
    private static final XidFilter FILTER = new XidFilter().client(RELAY.client);
    private static final Container CONTAINER = new Container(new Service(), 4, (request, response, chain) ->
            FILTER.doFilter(request, response, (inner, held) -> FILTER.doFilter(inner, held, chain)));

    private final String id = UUID.randomUUID().toString();

    private static final class Service extends HttpServlet {
        private static final long serialVersionUID = 1;

        @Override
        protected void service(HttpServletRequest request, HttpServletResponse response)
                throws IOException, ServletException {
            if (request.getDispatcherType() != DispatcherType.REQUEST) {
                return;
            }
            RUNS.incrementAndGet();
            switch (request.getPathInfo().substring(1)) {
                case "writes" -> write();
                case "hooks" -> hook();
                case "passes-on" -> passOn(request, response);
                case "marks" -> XidContext.rollBackOnly("asked");
                case "throws" -> throw new IllegalStateException("sold out");
                case "forwards" -> request.getRequestDispatcher("/any/reads").forward(request, response);
                case "dispatches" -> request.startAsync().dispatch();
                case "completes" -> request.startAsync().start(() -> request.getAsyncContext().complete());
                case "times-out" -> request.startAsync().setTimeout(1);
                case "errs" -> response.sendError(404);
                case "303" -> {
                    hook();
                    response.sendRedirect("/any/hooks", 303);
                }
                case "307" -> response.sendRedirect("/any/reads", 307);
                case "login" -> response.sendRedirect("/any/reads");
                case "declines" -> decline(response);
                case "hooks-in-a-stream" -> {
                    response.setContentType("text/event-stream");
                    response.flushBuffer();
                    XidContext.afterCommit(() -> { });
                }
                default -> { }
            }
        }

        /** To the same route, where a query makes the second service write. */
        private static void passOn(HttpServletRequest request, HttpServletResponse response) throws ServletException {
            if (request.getQueryString() != null) {
                write();
                return;
            }
            var passed = request("POST", "passes-on?last").header(Xid.HEADER, request.getHeader(Xid.HEADER))
                    .header(Support.PROOF, request.getHeader(Support.PROOF))
                    .header(StrictCall.ID_HEADER, request.getHeaders("X-Accede-Call").nextElement());
            var answer = HTTP.sendAsync(passed.build(), BodyHandlers.discarding()).join();
            response.setStatus(answer.statusCode());
            answer.headers().map().forEach((name, values) -> response.setHeader(name, values.get(0)));
        }

        private static void decline(HttpServletResponse response) {
            response.setStatus(404);
            Support.ACCEDE.transaction("follows the status", Service::hook);
            Support.assertRolledBack("responded with the status 402", () -> Support.ACCEDE.transaction("sets", () -> {
                hook();
                response.setStatus(402);
            }));
        }

        /** It counts as a write, but leaves no row. */
        private static void hook() {
            XidContext.afterCommit(() -> { });
        }

        private static void write() throws ServletException {
            try {
                ROWS.insert(UUID.randomUUID().toString());
            } catch (SQLException error) {
                throw new ServletException(error);
            }
        }
    }

    @BeforeEach
    void forget() {
        RELAY.calls.clear();
        RELAY.failing.clear();
        RUNS.set(0);
    }

    @AfterAll
    static void stop() throws Exception {
        CONTAINER.stop();
        // A hook asks through the relay, and would wait for it until the other classes' tests have ended.
        assertTrue(Accede.awaitHooks(Duration.ofMinutes(1)));
        RELAY.close();
        ROWS.close();
    }

    private static HttpRequest.Builder request(String method, String route) {
        return HttpRequest.newBuilder(CONTAINER.url("/any/" + route)).method(method, BodyPublishers.noBody());
    }

    private static HttpResponse<String> send(String method, String route, String callId) throws Exception {
        var request = request(method, route).headers(Support.joining(Support.xid()));
        return HTTP.send(request.header(StrictCall.ID_HEADER, callId).build(), BodyHandlers.ofString());
    }

    private void assertRefused(HttpResponse<String> response) {
        assertEquals(424, response.statusCode());
        assertEquals(List.of("1"), response.headers().allValues(StrictCall.ROLLBACK_ONLY_HEADER));
        assertEquals(List.of("1"), response.headers().allValues("x-accede-written"));
    }

    @Test
    void requestThatIsPassedOnRunsOnceInEachService() throws Exception {
        Support.rollBack(() -> {
            var response = send("POST", "passes-on", id);
            assertEquals(200, response.statusCode());
            assertEquals(List.of(id), response.headers().allValues(StrictCall.ID_HEADER));
            assertRefused(send("POST", "passes-on", id));
        });
        assertEquals(2, RUNS.get());
    }

    @ParameterizedTest
    @ValueSource(strings = {"reads", "throws", "forwards", "dispatches", "completes", "errs"})
    void attemptAsksOnceAndIsRepeatedIfItHasNotWritten(String route) throws Exception {
        Support.ACCEDE.transaction("repeats", () -> {
            for (int attempt = 0; attempt < 2; attempt++) {
                var response = send("POST", route + "?attempt=" + attempt, id);
                assertEquals(List.of(id), response.headers().allValues(StrictCall.ID_HEADER));
            }
        });
        assertEquals(2, RUNS.get());
        assertEquals(2, Collections.frequency(RELAY.calls, "Calls/Start"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"writes", "marks", "times-out", "hooks-in-a-stream"})
    void attemptThatMayHaveLeftSomethingIsNotRepeated(String route) throws Exception {
        Support.rollBack(() -> {
            send("POST", route, id);
            assertRefused(send("POST", route + "?again", id));
        });
        assertEquals(1, RUNS.get());
        ROWS.expect();
    }

    @Test
    void readIsOnlyEchoed() {
        Support.rollBack(() -> assertEquals(List.of(id),
                send("GET", "reads", id).headers().allValues(StrictCall.ID_HEADER)));
        assertFalse(RELAY.calls.contains("Calls/Start"));
    }

    @Test
    void handlerDoesNotRunWithAMalformedIdOrWithoutThePermit() {
        RELAY.failing.put("Calls/Start", 404);
        Support.rollBack(() -> {
            for (String malformed : List.of("", "two words", "7".repeat(65))) {
                assertEquals(400, send("POST", "reads", malformed).statusCode());
            }
            var response = send("POST", "reads", id);
            assertRefused(response);
            Support.assertContains("cannot ask whether", response.body());
        });
        assertEquals(0, RUNS.get());
    }

    @ParameterizedTest
    @ValueSource(strings = {"303", "307"})
    void redirectIsNoRepeat(String route) throws Exception {
        assertEquals(200, Support.ACCEDE.transaction("redirected", () -> new XidHttpClient(HTTP)
                .send(request("POST", route).build(), BodyHandlers.ofString())).statusCode());
        assertEquals(2, RUNS.get());
    }

    @Test
    void redirectBeforeAnyWriteIsNoSuccess() {
        var client = new XidHttpClient(HTTP);
        Support.assertRollsBack("status 424", () -> Support.assertContains("as to a login page",
                client.send(request("POST", "login").build(), BodyHandlers.ofString()).body()));
        // As by a gateway, to a page that confirms the XID.
        var outside = HttpRequest.newBuilder(CONTAINER.url("/unfiltered/login")).POST(BodyPublishers.noBody());
        Support.assertFailsInTransaction("without confirming",
                () -> client.send(outside.build(), BodyHandlers.ofString()));
    }

    @Test
    void errorStatusCountsOnlyIfTheTransactionHasSetIt() throws Exception {
        assertEquals(402, HTTP.send(request("POST", "declines").build(), BodyHandlers.ofString()).statusCode());
    }

    @Test
    void getThatHasWrittenNeedsThePermit() {
        RELAY.failing.put("Calls/Start", 404);
        Support.rollBack(() -> assertRefused(send("GET", "writes", id)));
    }
}
