import accede.StrictCall;
import accede.Xid;
import com.sun.net.httpserver.HttpExchange;
import com.sun.net.httpserver.HttpServer;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;

/**
 * Stands for another service. It answers {@code /STATUS} with the XID that it has received. {@code /hang-up} and
 * {@code /silent} get no response, {@code /cut} gets half of one, and {@code /busy} gets 503 every other time.
 * {@code /marked} gets a 404 that is rollback-only, and {@code /context} gets the request's header of that name.
 * {@code /unjoined} does not confirm the XID, and {@code /events} is a stream that never ends.
 * {@code /busy-unwritten} also says that it has not written, and {@code /flaky} hangs up every other time.
 * {@code /unechoed} does not confirm the call's id.
 */
final class Peer implements AutoCloseable {
    final AtomicInteger requests = new AtomicInteger();
    /** The values of each request's x-accede-call, separated by commas. */
    final List<String> callIds = new CopyOnWriteArrayList<>();
    private final HttpServer server;
    private final AtomicBoolean wasBusy = new AtomicBoolean();

    Peer() {
        try {
            server = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
        } catch (IOException error) {
            throw new UncheckedIOException(error);
        }
        server.createContext("/", this::answer);
        server.start();
    }

    String url(String answer) {
        return "http://127.0.0.1:" + server.getAddress().getPort() + "/" + answer;
    }

    private void answer(HttpExchange exchange) throws IOException {
        exchange.getRequestBody().readAllBytes();
        requests.incrementAndGet();
        String callId = String.join(",", exchange.getRequestHeaders().getOrDefault(StrictCall.ID_HEADER, List.of()));
        callIds.add(callId);
        String answer = exchange.getRequestURI().getPath().substring(1);
        String header = answer.equals("context") ? "x-accede-context" : Xid.HEADER;
        byte[] xid = String.valueOf(exchange.getRequestHeaders().getFirst(header)).getBytes(StandardCharsets.UTF_8);
        if (answer.equals("silent")) {
            return;
        }
        if (answer.equals("hang-up") || answer.equals("flaky") && !wasBusy.getAndSet(!wasBusy.get())) {
            throw new IOException("hanging up");
        }
        int status = answer.matches("[0-9]+") ? Integer.parseInt(answer) : 200;
        if (answer.startsWith("busy") && !wasBusy.getAndSet(!wasBusy.get())) {
            exchange.getResponseHeaders().set("Retry-After", "0");
            status = 503;
        }
        if (answer.equals("busy-unwritten")) {
            exchange.getResponseHeaders().set("x-accede-written", "0");
        }
        if (answer.equals("marked")) {
            exchange.getResponseHeaders().set("x-accede-rollback-only", "1");
            status = 404;
        }
        if (!answer.equals("unjoined") && status != 307) {
            // As from a gateway that forwards the headers of its own calls.
            exchange.getResponseHeaders().add("x-accede-joined", "0000000000000007");
            exchange.getResponseHeaders().add("x-accede-joined", new String(xid, StandardCharsets.UTF_8));
        }
        if (!callId.isEmpty()) {
            exchange.getResponseHeaders().set(StrictCall.ID_HEADER, answer.equals("unechoed") ? "7" : "7, " + callId);
        }
        if (answer.equals("events")) {
            exchange.getResponseHeaders().set("Content-Type", "text/event-stream");
        }
        exchange.getResponseHeaders().set("Connection", "close");
        exchange.sendResponseHeaders(status, 0);
        exchange.getResponseBody().write(xid);
        exchange.getResponseBody().flush();
        if (answer.equals("cut")) {
            throw new IOException("hanging up before the last chunk");
        }
        if (!answer.equals("events")) {
            exchange.close();
        }
    }

    @Override
    public void close() {
        server.stop(0);
    }
}
