package accede;

import java.io.IOException;
import java.net.ConnectException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import javax.net.ssl.SSLContext;

/**
 * Makes the coordinator's JSON calls, with retries and failover. The waits are bounded and ignore interrupts, so
 * that an interrupted thread can still roll back, and learns the outcome of a commit.
 */
final class Coordinator {
    private static final long FIRST_PAUSE_MS = 20;
    private static final long LONGEST_PAUSE_MS = 1_000;
    private static final long SHORTEST_ATTEMPT_MS = 1_000;
    private static final long LONGEST_ATTEMPT_MS = 10_000;
    private static final Set<String> TRANSIENT_REFUSALS =
            Set.of("OVERLOADED", "LIMIT_REACHED", "NOT_LEADER", "SHUTTING_DOWN", "UNKNOWN_OUTCOME");

    private final List<URI> addresses;
    private final Work<String, IOException> token;
    private final HttpClient http;
    /** The index of the address to try first. */
    private final AtomicInteger current = new AtomicInteger();

    Coordinator(List<URI> addresses, Work<String, IOException> token, SSLContext tls) {
        this.addresses = addresses;
        this.token = token;
        // No proxy and no redirects, so that the token goes nowhere else.
        http = HttpClient.newBuilder()
                .proxy(HttpClient.Builder.NO_PROXY)
                .version(HttpClient.Version.HTTP_1_1)
                .connectTimeout(Duration.ofMillis(LONGEST_ATTEMPT_MS))
                .sslContext(tls)
                .build();
    }

    /** Sends a request to one address after another until one answers it, refuses it, or patience runs out. */
    Map<String, String> call(String method, Map<String, String> request, Duration patience) throws IOException {
        int count = addresses.size();
        long end = nowMs() + patience.toMillis();
        // A member that hangs must leave time for the others.
        long share = Math.min(Math.max(patience.toMillis() / count, SHORTEST_ATTEMPT_MS), LONGEST_ATTEMPT_MS);
        long pause = FIRST_PAUSE_MS;
        int at = current.get();
        for (int attempt = 1;; attempt++) {
            URI address = addresses.get(at);
            try {
                return read(method, post(address, method, request, Math.min(share, end - nowMs())));
            } catch (IOException error) {
                var failure = new IOException("the coordinator at " + address + ": " + error.getMessage(), error);
                if (error instanceof Refused) {
                    throw error instanceof UnknownXid ? new UnknownXid(failure.getMessage()) : failure;
                }
                int next = (at + 1) % count;
                current.compareAndSet(at, next);
                at = next;
                long wait = attempt % count == 0 ? pause : 0;
                if (end - nowMs() <= wait + FIRST_PAUSE_MS) {
                    throw failure;
                }
                pause(wait);
                pause = Math.min(pause + wait, LONGEST_PAUSE_MS);
            }
        }
    }

    static void pause(long milliseconds) {
        new CompletableFuture<Void>().completeOnTimeout(null, milliseconds, TimeUnit.MILLISECONDS).join();
    }

    private HttpResponse<String> post(URI address, String method, Map<String, String> fields, long timeoutMs)
            throws IOException {
        var request = HttpRequest.newBuilder(address.resolve("/accede.v1.Transactions/" + method))
                .header("Content-Type", "application/json")
                .POST(HttpRequest.BodyPublishers.ofString(Json.write(fields)));
        String bearer = token.run();
        if (!bearer.isEmpty()) {
            request.header("Authorization", "Bearer " + bearer);
        }
        var exchange = http.sendAsync(request.build(), HttpResponse.BodyHandlers.ofString());
        try {
            // The request's own timeout would not cover the body.
            return exchange.copy().orTimeout(timeoutMs, TimeUnit.MILLISECONDS).join();
        } catch (CompletionException error) {
            exchange.cancel(true);
            throw new IOException(describe(error.getCause()), error.getCause());
        }
    }

    private static String describe(Throwable error) {
        if (error instanceof TimeoutException) {
            return "no response in time";
        }
        return error instanceof ConnectException ? "cannot connect; check that it is running" : error.toString();
    }

    private static Map<String, String> read(String method, HttpResponse<String> response) throws IOException {
        Map<String, String> answer = Json.read(response.body());
        int status = response.statusCode();
        if (status != 200) {
            String message = answer.getOrDefault("message", "the request failed") + " (HTTP " + status + ")";
            String refusal = answer.get("refusal");
            if ("NOT_BEGUN".equals(refusal) || "FORGOTTEN".equals(refusal)) {
                throw new UnknownXid(message);
            }
            boolean isTransient =
                    refusal != null ? TRANSIENT_REFUSALS.contains(refusal) : status >= 500 || status == 429;
            throw isTransient ? new IOException(message) : new Refused(message);
        }
        if (!answer.getOrDefault("xid", "").matches("[1-9][0-9]{0,18}")) {
            throw new IOException("the response names no transaction; check the address");
        }
        if ((method.equals("Commit") || method.equals("RollBack")) && new Answer(answer).outcome() == Outcome.ACTIVE) {
            throw new IOException("the transaction is not decided yet");
        }
        return answer;
    }

    private static long nowMs() {
        return TimeUnit.NANOSECONDS.toMillis(System.nanoTime());
    }

    /** A response that a retry would not change. */
    private static class Refused extends IOException {
        private static final long serialVersionUID = 1;

        Refused(String message) {
            super(message);
        }
    }

    /** The coordinator has never begun the transaction, or has forgotten it. */
    static final class UnknownXid extends Refused {
        private static final long serialVersionUID = 1;

        UnknownXid(String message) {
            super(message);
        }
    }
}
