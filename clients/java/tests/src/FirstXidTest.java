import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.Action;
import accede.Message;
import accede.Messages;
import accede.StrictCall;
import accede.XidContext;
import accede.XidFilter;
import jakarta.servlet.ServletException;
import jakarta.servlet.http.HttpServlet;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpRequest.BodyPublishers;
import java.net.http.HttpResponse.BodyHandlers;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Logger;
import org.junit.jupiter.api.Test;

/** The life of a process up to its first XID, in a JVM of its own. */
class FirstXidTest {
    private static final String CONTEXT = "x-accede-context";

    @Test
    void codeWithoutAContextIsOrdinaryUntilItCouldHaveLostAnXid() throws Exception {
        Support.runProcess(Life.class, Map.of(Support.FRESH, "1"));
    }

    static final class Life extends HttpServlet {
        private static final long serialVersionUID = 1;
        private static final Logger LOG = Logger.getLogger(XidContext.class.getName());
        private static final List<String> WARNINGS = new CopyOnWriteArrayList<>();
        private static final Customers ROWS = Customers.plain("PROXY");

        private static volatile Action<Exception> handler;
        private static volatile Throwable failure;

        public static void main(String[] arguments) throws Exception {
            LOG.setFilter(record -> !WARNINGS.add(record.getMessage()));
            runAsAScript();
            var server = new Container(new Life(), 2);
            var stricter = new Container(new Life(), 2, new XidFilter().localByDefault(false));
            try {
                serve(server);
                post(stricter, "", () -> assertRefused(() -> XidContext.job(() -> ROWS.insert("stricter"))));
                beginTheFirstTransaction();
                post(server, "", () -> ROWS.insert("later request"));
            } finally {
                server.stop();
                stricter.stop();
            }
            ROWS.expect("script", "request", "job", "served", "served again", "open", "later request");
            assertEquals(1, WARNINGS.size());
        }

        private static void runAsAScript() throws Exception {
            ROWS.insert("script");
            for (String name : List.of("HELD", "DIRECT")) {
                try (var rows = Customers.plain(name)) {
                    Support.inNewThread(inserting(rows, "thread"));
                    rows.expect("thread");
                }
            }
            for (String server : List.of(Items.PROXY, Items.DIRECT)) {
                try (var items = new Items(Items.Driver.MARIADB, server, 1)) {
                    items.add("script");
                    items.expect("script");
                }
            }
            try (var connection = ROWS.source.getConnection()) {
                connection.setAutoCommit(false);
                Messages.publish(connection, Message.text("first.xid", "hello"));
                connection.rollback();
            }
            try (var required = new Customers(1, true)) {
                assertRefused(() -> required.insert("required"));
            }
            assertEquals(Map.of(), StrictCall.headers("POST"));
        }

        private static void serve(Container server) throws Exception {
            post(server, "", () -> ROWS.insert("request"));
            post(server, "none", () -> {
                assertRefused(() -> XidContext.job(() -> ROWS.insert("lost")));
                assertRefused(() -> Support.inNewThread(inserting(ROWS, "its thread")));
                assertEquals(Map.of(CONTEXT, "none"), StrictCall.headers("POST"));
            });
            XidContext.job(() -> ROWS.insert("job"));
            try (var connection = ROWS.source.getConnection()) {
                connection.createStatement().execute("SELECT count(*) FROM customer");
            }
            assertEquals(List.of(), WARNINGS);
            ROWS.insert("served");
            ROWS.insert("served again");
            Support.assertContains("XidContext.job", WARNINGS.get(0));
        }

        private static void beginTheFirstTransaction() throws Exception {
            Callable<Void> carriedEarlier = XidContext.carry(inserting(ROWS, "carried"));
            try (var open = ROWS.source.getConnection()) {
                open.setAutoCommit(false);
                ROWS.insert(open, "open");
                Support.inNewThread(() -> {
                    Support.rollBack(() -> assertRefused(() -> Support.inNewThread(inserting(ROWS, "thread"))));
                    return null;
                });
                open.commit();
            }
            assertRefused(carriedEarlier::call);
            assertEquals(Map.of(CONTEXT, "none"), StrictCall.headers("POST"));
        }

        private static Callable<Void> inserting(Customers rows, String name) {
            return () -> {
                rows.insert(name);
                return null;
            };
        }

        private static void assertRefused(Action<Exception> write) {
            Support.assertSqlState("0A000", write::run);
        }

        private static void post(Container server, String context, Action<Exception> action) throws Exception {
            handler = action;
            var request = HttpRequest.newBuilder(server.url("/any/orders")).header(CONTEXT, context);
            int status = HttpClient.newHttpClient()
                    .send(request.POST(BodyPublishers.noBody()).build(), BodyHandlers.discarding()).statusCode();
            if (status != 200) {
                throw new AssertionError("status " + status, failure);
            }
        }

        @Override
        protected void service(HttpServletRequest request, HttpServletResponse response) throws ServletException {
            try {
                handler.run();
            } catch (Exception | AssertionError error) {
                failure = error;
                throw new ServletException(error);
            }
        }
    }
}
