import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.XidHttpClient;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse.BodyHandlers;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.Test;

class StrictClientTest {
    private static final Peer PEER = new Peer();
    private static final HttpClient PLAIN = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();
    private static final HttpClient STRICT = XidHttpClient.strict(PLAIN, 404);

    @AfterAll
    static void stop() {
        PEER.close();
    }

    private static HttpRequest post(String answer) {
        return HttpRequest.newBuilder(URI.create(PEER.url(answer).replace("//", "//ann:secret@") + "?secret"))
                .POST(HttpRequest.BodyPublishers.noBody()).build();
    }

    @Test
    void successesAllowedStatusesAndOtherClientsCommit() throws Exception {
        Support.ACCEDE.transaction("calls", () -> {
            assertEquals(Support.xid().toString(), STRICT.send(post("200"), BodyHandlers.ofString()).body());
            assertEquals(404, STRICT.sendAsync(post("404"), BodyHandlers.ofString()).join().statusCode());
            assertEquals(500, XidHttpClient.lenient(PLAIN).send(post("500"), BodyHandlers.ofString()).statusCode());
        });
    }

    @Test
    void errorStatusRollsBackAndIsNamedWithoutSecrets() {
        String reason = "the call POST " + PEER.url("409") + " failed with status 409";
        Support.assertRollsBack(reason, () -> STRICT.send(post("409"), BodyHandlers.discarding()));
        Support.assertRollsBack(reason, () -> STRICT.sendAsync(post("409"), BodyHandlers.discarding()).join());
    }

    @Test
    void rollbackOnlyErrorCannotBeAllowed() {
        Support.assertRollsBack("status 404", () -> STRICT.send(post("marked"), BodyHandlers.discarding()));
    }

    @Test
    void rollbackOnlyErrorCountsForAClientThatIsNotStrict() {
        var client = XidHttpClient.lenient(PLAIN);
        Support.assertRollsBack("status 404", () -> client.send(post("marked"), BodyHandlers.discarding()));
        Support.assertRollsBack("status 404", () -> client.sendAsync(post("marked"), BodyHandlers.discarding()).join());
    }

    @Test
    void callWithoutAContextSaysSo() throws Exception {
        assertEquals("none", STRICT.send(post("context"), BodyHandlers.ofString()).body());
    }

    @Test
    void callAfterARollbackIsRefused() {
        var late = Support.outlivingRollback(() -> STRICT.send(post("200"), BodyHandlers.discarding()));
        Support.assertContains("too late", assertThrows(IllegalStateException.class, late::call).getMessage());
    }

    @Test
    void lostResponseRollsBack() {
        Support.assertRollsBack("IOException",
                () -> assertThrows(IOException.class, () -> STRICT.send(post("hang-up"), BodyHandlers.discarding())));
        Support.assertRollsBack("Exception", () -> assertThrows(IOException.class,
                () -> STRICT.send(post("cut"), BodyHandlers.ofInputStream()).body().readAllBytes()));
    }

    @Test
    void callThatIsNotAwaitedRollsBack() {
        Support.assertRollsBack("in flight", () -> STRICT.sendAsync(post("silent"), BodyHandlers.discarding()));
        Support.assertRollsBack("the call",
                () -> STRICT.sendAsync(post("silent"), BodyHandlers.discarding()).cancel(true));
        Support.assertRollsBack("the call", () -> assertThrows(CompletionException.class, () -> STRICT
                .sendAsync(post("silent"), BodyHandlers.discarding()).orTimeout(1, TimeUnit.MILLISECONDS).join()));
    }
}
