import accede.Accede;
import accede.ActionHandler;
import accede.Actions;
import accede.Codec;
import accede.InProgressException;
import accede.KeyReusedException;
import accede.SignedRequest;
import accede.VerificationException;
import accede.Verifier;
import accede.XidDataSource;
import com.fasterxml.jackson.databind.ObjectMapper;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.InetSocketAddress;
import java.net.URI;
import java.time.Duration;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Executors;
import javax.sql.DataSource;

/** The checkout's routes and settings. */
final class Server {
    static final ObjectMapper JSON = new ObjectMapper();

    private static final Map<Class<?>, Integer> STATUSES = Map.of(VerificationException.class, 401,
            Provider.DeclinedException.class, 402, Orders.SoldOutException.class, 409, KeyReusedException.class, 422,
            InProgressException.class, 425);

    private interface Route {
        Object answer(HttpExchange exchange) throws Exception;
    }

    private Server() {
    }

    public static void main(String[] arguments) throws IOException {
        // Otherwise each response waits for the acknowledgment of its headers.
        System.setProperty("sun.net.httpserver.nodelay", "true");
        var accede = Accede.builder().codec(Codec.jackson(JSON)).build();
        var actions = new Actions(accede, setting("PUBLIC_URL") + "/accede", setting("WEBHOOK_SECRET"));
        var verifier = new Verifier(setting("WEBHOOK_SECRET"));
        var provider = new Provider(setting("PROVIDER_URL"));
        var timeout = Duration.ofMillis(Math.round(1000 * Double.parseDouble(setting("ORDER_TIMEOUT"))));
        var orders = new Orders(accede, actions, connect(URI.create(setting("DATABASE_URL"))), provider, timeout);

        var server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(setting("PORT"))), 0);
        server.setExecutor(Executors.newCachedThreadPool());
        server.createContext("/accede/", new ActionHandler(actions));
        route(server, "/health", exchange -> Map.of());
        route(server, "/orders",
                exchange -> orders.place(JSON.readValue(exchange.getRequestBody(), Orders.Order.class)));
        route(server, "/events/order-placed", exchange -> {
            var message = verifier.message(
                    SignedRequest.of(exchange.getRequestHeaders(), exchange.getRequestBody().readNBytes(65_536)));
            provider.email(message.id().toString(), JSON.readTree(message.body()).required("id").asText());
            return Map.of();
        });
        server.start();
    }

    private static String setting(String name) {
        return Objects.requireNonNull(System.getenv(name), "set " + name);
    }

    private static DataSource connect(URI url) {
        String[] login = url.getUserInfo().split(":", 2);
        var pool = new HikariDataSource();
        pool.setJdbcUrl("jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath()
                + (url.getRawQuery() == null ? "" : "?" + url.getRawQuery()));
        pool.setUsername(login[0]);
        pool.setPassword(login.length > 1 ? login[1] : null);
        pool.setMinimumIdle(1);
        return new XidDataSource(pool);
    }

    private static void route(HttpServer server, String path, Route route) {
        server.createContext(path, exchange -> {
            try {
                respond(exchange, 200, route.answer(exchange));
            } catch (Exception error) {
                if (!STATUSES.containsKey(error.getClass())) {
                    System.getLogger("checkout").log(Level.ERROR, path + " failed", error);
                }
                respond(exchange, STATUSES.getOrDefault(error.getClass(), 503), Map.of("error", error.toString()));
            }
        });
    }

    private static void respond(HttpExchange exchange, int status, Object value) throws IOException {
        try (exchange) {
            byte[] body = JSON.writeValueAsBytes(value);
            exchange.getResponseHeaders().set("Content-Type", "application/json");
            exchange.sendResponseHeaders(status, body.length);
            exchange.getResponseBody().write(body);
        }
    }
}
