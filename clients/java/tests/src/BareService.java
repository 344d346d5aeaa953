import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.Key;
import accede.XidDataSource;
import jakarta.servlet.http.HttpServlet;
import java.lang.ref.Reference;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.util.ArrayList;
import java.util.UUID;

/** Runs in a process of its own, which has neither Jackson nor actions, and at first no database. */
final class BareService {
    private BareService() {
    }

    public static void main(String[] arguments) throws Exception {
        var accede = Support.ACCEDE;
        var runs = new ArrayList<String>();
        String id = UUID.randomUUID().toString();
        for (int duplicate = 0; duplicate < 2; duplicate++) {
            accede.transaction("without a database", Key.of(id, "tea").withoutDatabase(), () -> {
                runs.add("without a database");
            });
        }
        Support.assertRolledBack("add jackson-databind", () -> accede.transaction("with a result",
                Key.of(id, "tea", String.class).withoutDatabase(), () -> "receipt"));

        var source = new XidDataSource(Customers.proxy());
        for (int duplicate = 0; duplicate < 2; duplicate++) {
            // Only a database can remember the key of a joined transaction.
            accede.transaction("outer", () -> accede.transaction("with a database", Key.of(id, "tea"), () -> {
                runs.add("with a database");
            }));
        }
        assertEquals("[without a database, with a database]", runs.toString());
        Reference.reachabilityFence(source);
        strictFilterRefusesWhatLooksLikeACallback();
    }

    private static void strictFilterRefusesWhatLooksLikeACallback() throws Exception {
        var container = new Container(new HttpServlet() {
            private static final long serialVersionUID = 1;
        }, 1);
        try {
            var request = HttpRequest.newBuilder(container.url("/strict/orders"))
                    .header("webhook-id", "0000000000000007-1-run").POST(HttpRequest.BodyPublishers.noBody());
            Support.assertContains("requires a transaction",
                    HttpClient.newHttpClient().send(request.build(), HttpResponse.BodyHandlers.ofString()).body());
        } finally {
            container.stop();
        }
    }
}
