import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Xid;
import accede.XidContext;
import accede.XidHttpClient;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.List;
import java.util.function.Consumer;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;

class HttpTest {
    private static final String TEXT = "000c1f40a2e00001";
    private static final Xid XID = Xid.parse(TEXT);
    private static final Customers ROWS = new Customers(1, true);
    /** With one thread, so that an XID left on it shows in the next request. */
    private static final Container CONTAINER = new Container(new Service(), 1);
    private static final HttpClient CLIENT =
            XidHttpClient.lenient(HttpClient.newBuilder().followRedirects(HttpClient.Redirect.NORMAL).build());

    private static final class Service extends HttpServlet {
        private static final long serialVersionUID = 1;

        @Override
        protected void service(HttpServletRequest request, HttpServletResponse response)
                throws IOException, ServletException {
            try {
                switch (request.getPathInfo()) {
                    case "/gone" -> response.sendError(410);
                    case "/write" -> ROWS.insert("error page");
                    case "/fail" -> throw new ServletException("broken");
                    case "/redirect" -> response.sendRedirect("echo", 307);
                    case "/dispatch" -> request.startAsync().dispatch("/any/echo");
                    case "/escape" -> request.startAsync().dispatch("/once/echo");
                    case "/start" -> request.startAsync().start(() -> {
                        response.setHeader("task", String.valueOf(Support.xid()));
                        request.getAsyncContext().complete();
                    });
                    case "/forward" -> XidContext.with(XID,
                            () -> request.getRequestDispatcher("/any/echo").forward(request, response));
                    default -> response.getWriter().print(Support.xid());
                }
            } catch (Exception error) {
                throw new ServletException(error);
            }
        }
    }

    @AfterAll
    static void stop() throws Exception {
        CONTAINER.stop();
        ROWS.close();
    }

    private static HttpRequest request(String method, String path, String... headers) {
        var request = HttpRequest.newBuilder(CONTAINER.url(path)).method(method, HttpRequest.BodyPublishers.noBody())
                .header(Support.PROOF, Support.proof(XID));
        return (headers.length == 0 ? request : request.headers(headers)).build();
    }

    private static HttpResponse<String> post(String path, String... headers) throws Exception {
        return CLIENT.send(request("POST", path, headers), HttpResponse.BodyHandlers.ofString());
    }

    @Test
    void filterReadsTheXid() throws Exception {
        String seata = "0.0.0.0:0:" + XID.bits();
        assertEquals(TEXT, post("/any/echo", "X-Accede-Xid", TEXT.toUpperCase()).body());
        assertEquals(TEXT, post("/any/echo", "TX_XID", seata).body());
        assertEquals(TEXT, post("/any/echo", Xid.HEADER, TEXT, Xid.HEADER, TEXT, "tx_xid", seata).body());
        assertEquals("null", post("/any/echo").body());
    }

    @Test
    void filterRefusesInvalidHeaders() throws Exception {
        for (String value : List.of("", "1", "0000000000000000", "8000000000000000", "+00c1f40a2e00001",
                "000c1f40a2e0000'", TEXT + "," + TEXT, "0.0.0.0:0:07", "0.0.0.0:0:9223372036854775808")) {
            var response = post("/any/echo", Xid.HEADER, value);
            assertEquals(400, response.statusCode());
            Support.assertContains("16 hex digits", response.body());
        }
        for (String value : List.of("", "-1", "1.5", "4294967296", "9".repeat(30))) {
            var response = post("/any/echo", Xid.HEADER, TEXT, Xid.DEADLINE_HEADER, value);
            Support.assertContains("not a number", response.body());
        }
        var response = post("/any/echo", Xid.HEADER, TEXT, "tx_xid", "000c1f40a2e00002");
        assertEquals(400, response.statusCode());
        Support.assertContains("two transactions", response.body());
    }

    @Test
    void strictFilterRefusesWritesWithoutAnXid() throws Exception {
        assertEquals(400, post("/strict/echo").statusCode());
        assertEquals("null", CLIENT.send(request("GET", "/strict/echo"), HttpResponse.BodyHandlers.ofString()).body());
        assertEquals(TEXT, post("/strict/echo", Xid.HEADER, TEXT).body());
    }

    @Test
    void errorPageOfAnOrdinaryRequestIsLocalByDefault() throws Exception {
        CLIENT.send(request("GET", "/strict/gone"), HttpResponse.BodyHandlers.discarding());
        ROWS.expect("error page");
    }

    @Test
    void failedRequestLeavesNoXidOnItsThread() throws Exception {
        assertEquals(500, post("/any/fail", Xid.HEADER, TEXT).statusCode());
        assertEquals("null", post("/unfiltered/echo").body());
    }

    @Test
    void xidSurvivesAsyncWorkAndForwards() throws Exception {
        assertEquals(TEXT, post("/any/dispatch", Xid.HEADER, TEXT).body());
        assertEquals(List.of(TEXT), post("/any/start", Xid.HEADER, TEXT).headers().allValues("task"));
        assertEquals(TEXT, post("/any/forward").body());
        assertEquals(TEXT, post("/any/forward", Xid.HEADER, TEXT).body());
    }

    @Test
    void heldBodyIsSentEvenIfTheFilterMissesAsyncDispatches() throws Exception {
        assertEquals("null", post("/once/escape", Xid.HEADER, TEXT).body());
    }

    @Test
    void clientReplacesOldHeadersAndFollowsRedirects() {
        String old = "0000000000000001";
        var request = request("POST", "/any/redirect", "X-Accede-Xid", old, "TX_XID", old);
        Support.ACCEDE.transaction("calls", () -> assertEquals(Support.xid().toString(),
                CLIENT.sendAsync(request, HttpResponse.BodyHandlers.ofString()).join().body()));
    }

    @Test
    void endingTheWrapperEndsItsClient() throws Exception {
        for (Consumer<HttpClient> end : List.<Consumer<HttpClient>>of(
                HttpClient::close, HttpClient::shutdown, HttpClient::shutdownNow)) {
            var client = HttpClient.newHttpClient();
            var wrapper = new XidHttpClient(client);
            assertFalse(wrapper.awaitTermination(Duration.ZERO));
            end.accept(wrapper);
            assertTrue(wrapper.awaitTermination(Duration.ofMinutes(1)));
            assertTrue(client.isTerminated() && wrapper.isTerminated());
        }
    }
}
