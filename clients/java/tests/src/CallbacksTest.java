import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.ActionServlet;
import accede.Actions;
import accede.SignedRequest;
import java.io.InputStream;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Instant;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Test;

class CallbacksTest {
    private static final String XID = "0000000000000007";
    private static final String ID = XID + "-1-compensate";

    private final List<String> heard = new CopyOnWriteArrayList<>();
    private final Actions actions = new Actions(Support.ACCEDE, Receiver.URL, Receiver.SECRETS);

    CallbacksTest() {
        actions.define("book", int.class, Void.class).cancel((call, seats) -> heard.add("acted"))
                .run((call, seats) -> null);
    }

    private static void assertAnswer(int status, String text, Actions.Response response) {
        assertEquals(status, response.status(), response.body());
        Support.assertContains(text, response.body());
    }

    private void assertRefused(int status, String text, SignedRequest request) {
        assertAnswer(status, text, actions.handle(request));
        assertEquals(List.of(), heard);
    }

    @Test
    void onlyTheLatestRequestsAreRemembered() throws Exception {
        var first = Receiver.signed(ID, "0");
        assertEquals(400, actions.handle(first).status());
        for (int later = 1; later < 10_000; later++) {
            actions.handle(Receiver.signed(ID, Integer.toString(later)));
        }
        assertEquals(401, actions.handle(first).status());
        actions.handle(Receiver.signed(ID, "last"));
        assertEquals(400, actions.handle(first).status());
    }

    @Test
    void malformedBodyGets400() throws Exception {
        String body = Receiver.body(XID, "book", "compensate", "1");
        for (String bad : List.of("", "[]", "{}", body + "}", body.replace("}", ",}"), body.replace(XID, "7"),
                "[".repeat(100_000), body.replace("book", "\\x"))) {
            assertRefused(400, "not a JSON object", Receiver.signed(ID, bad));
        }
    }

    @Test
    void inputOfAnotherTypeGets503() throws Exception {
        for (String misfit : List.of("{}", "null", "1.5")) {
            assertRefused(503, "cannot read the JSON as int", Receiver.callback(XID, "book", "compensate", misfit));
        }
    }

    @Test
    void bodyThatAFilterHasReadIsReported() throws Exception {
        assertAnswer(500, "already read",
                actions.handle("POST", Map.of("content-length", "9")::get, InputStream.nullInputStream()));
    }

    @Test
    void servletBehindAStrictFilterTakesOnlyPostsOfLimitedSize() throws Exception {
        var container = new Container(new ActionServlet(actions), 4);
        try {
            var request = HttpRequest.newBuilder(container.url("/strict/any/path"));
            String body = Receiver.body(XID, "book", "compensate", "1");
            Receiver.headers(ID, Instant.now(), Receiver.SECRETS[1], body).forEach(request::header);
            assertEquals(405, status(request.GET()));
            assertEquals(413, status(request.POST(HttpRequest.BodyPublishers.ofString(" ".repeat((2 << 20) + 1)))));
            assertEquals(204, status(request.POST(HttpRequest.BodyPublishers.ofString(body))));
            assertEquals(List.of("acted"), heard);
        } finally {
            container.stop();
        }
    }

    private static int status(HttpRequest.Builder request) throws Exception {
        return HttpClient.newHttpClient().send(request.build(), HttpResponse.BodyHandlers.discarding()).statusCode();
    }
}
