import accede.Accede;
import accede.OutcomeUnknownException;
import accede.XidHttpClient;
import com.fasterxml.jackson.databind.ObjectMapper;
import io.javalin.Javalin;
import io.javalin.http.Context;
import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.sql.SQLException;
import java.time.Duration;
import java.util.Map;
import javax.sql.DataSource;

/** The booking service: books a room and charges the wallet service, in one global transaction. */
public final class Booking {
    /** The address is that of {@code accede proxy}. */
    private static final DataSource POOL = Database.open("postgres://postgres@127.0.0.1:6544/booking");
    private static final String WALLET = "http://127.0.0.1:8081";
    private static final Accede ACCEDE = Accede.fromEnvironment();
    private static final HttpClient CLIENT = new XidHttpClient(HttpClient.newHttpClient());
    private static final ObjectMapper JSON = new ObjectMapper();

    /** The body of POST /book. The transaction stays open for {@code seconds} after the payment. */
    record Stay(String guest, String room, int euros, int seconds) {
    }

    private Booking() {
    }

    /** A global transaction: returning commits in both databases, an exception undoes both. */
    static void book(Stay stay) throws Exception {
        // If this service dies, its rows stay locked until the timeout, so keep that short.
        ACCEDE.transaction("book", Duration.ofSeconds(30), () -> {
            try (var connection = POOL.getConnection();
                    var insert = connection.prepareStatement("INSERT INTO booking (room, guest) VALUES (?, ?)")) {
                insert.setString(1, stay.room());
                insert.setString(2, stay.guest());
                insert.executeUpdate();
            }
            pay(stay.guest(), stay.euros());
            Thread.sleep(stay.seconds() * 1000L);
        });
    }

    /** Calls the wallet. The client sends the XID of the current thread, and a failed call rolls back. */
    static void pay(String owner, int euros) throws IOException, InterruptedException {
        String body = JSON.writeValueAsString(Map.of("owner", owner, "euros", euros));
        var request = HttpRequest.newBuilder(URI.create(WALLET + "/pay"))
                .header("Content-Type", "application/json")
                .POST(HttpRequest.BodyPublishers.ofString(body));
        var paid = CLIENT.send(request.build(), HttpResponse.BodyHandlers.ofString());
        if (paid.statusCode() != 200) {
            throw new IOException(paid.body());
        }
    }

    static void postBook(Context http) {
        var stay = http.bodyValidator(Stay.class).get();
        try {
            book(stay);
            http.result(stay.guest() + " has the " + stay.room() + " room\n");
        } catch (OutcomeUnknownException error) {
            http.status(500).result(error.getMessage() + "\n");
        } catch (Exception error) {
            String reason = error.getMessage() != null ? error.getMessage() : error.toString();
            http.status(409).result("nothing is booked: " + reason + "\n");
        }
    }

    static void rooms(Context http) throws SQLException {
        try (var connection = POOL.getConnection(); var select = connection.createStatement()) {
            var lines = new StringBuilder();
            for (var rows = select.executeQuery("SELECT room, guest FROM booking"); rows.next();) {
                lines.append(rows.getString(1) + ": " + rows.getString(2) + "\n");
            }
            http.result(lines.toString());
        }
    }

    /** Starts the service. */
    public static void main(String[] arguments) {
        Javalin.create(config -> {
            config.routes.post("/book", Booking::postBook);
            config.routes.get("/rooms", Booking::rooms);
        }).start("127.0.0.1", 8082);
        System.out.println("booking serves http://127.0.0.1:8082");
    }
}
