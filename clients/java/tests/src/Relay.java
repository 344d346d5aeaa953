import accede.Accede;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;

/** Stands between a client and the real coordinator, and breaks the calls that a test names, such as Actions/End. */
final class Relay implements AutoCloseable {
    private static final HttpClient HTTP = HttpClient.newBuilder().version(HttpClient.Version.HTTP_1_1).build();

    final List<String> calls = new CopyOnWriteArrayList<>();
    /** The status that a call gets instead of being forwarded. */
    final Map<String, Integer> failing = new ConcurrentHashMap<>();
    final Accede client;
    /** How the latest call has described its process. */
    volatile String process;
    private final ExecutorService threads = Executors.newCachedThreadPool();
    private final HttpServer server;

    Relay() {
        try {
            server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
        server.createContext("/", this::forward);
        server.setExecutor(threads);
        server.start();
        client = Accede.builder().coordinator("127.0.0.1:" + server.getAddress().getPort())
                .commitTimeout(Duration.ofSeconds(10)).build();
    }

    private void forward(HttpExchange exchange) throws IOException {
        String path = exchange.getRequestURI().getPath();
        String call = path.substring("/accede.v1.".length());
        byte[] body = exchange.getRequestBody().readAllBytes();
        calls.add(call);
        process = exchange.getRequestHeaders().getFirst("accede-process");
        try (exchange) {
            Integer status = failing.get(call);
            if (status != null) {
                exchange.sendResponseHeaders(status, -1);
                return;
            }
            var request = HttpRequest.newBuilder(URI.create(Support.variable("ACCEDE_COORDINATOR") + path))
                    .header("Content-Type", "application/json").POST(HttpRequest.BodyPublishers.ofByteArray(body));
            var response = HTTP.sendAsync(request.build(), HttpResponse.BodyHandlers.ofByteArray()).join();
            exchange.sendResponseHeaders(response.statusCode(), response.body().length);
            exchange.getResponseBody().write(response.body());
        }
    }

    @Override
    public void close() {
        server.stop(0);
        threads.shutdown();
    }
}
