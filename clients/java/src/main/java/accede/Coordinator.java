package accede;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.net.ConnectException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.security.SecureRandom;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Function;
import javax.net.ssl.SSLContext;

/**
 * Makes the coordinator's JSON calls, with retries and failover. The waits are bounded. The short ones ignore
 * interrupts, so that an interrupted thread can still roll back, and learns the outcome of a commit.
 */
final class Coordinator {
    static final SecureRandom RANDOM = new SecureRandom();

    private static final long FIRST_PAUSE_MS = 20;
    private static final long LONGEST_PAUSE_MS = 1_000;
    private static final long SHORTEST_ATTEMPT_MS = 1_000;
    private static final long LONGEST_ATTEMPT_MS = 10_000;
    private static final Set<String> TRANSIENT_REFUSALS =
            Set.of("OVERLOADED", "LIMIT_REACHED", "NOT_LEADER", "SHUTTING_DOWN", "UNKNOWN_OUTCOME");

    private final List<URI> addresses;
    private final Work<String, IOException> token;
    private final HttpClient http;
    private final ProcessHeader process = new ProcessHeader();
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

    /** Returns an id under which the coordinator recognizes the retries of one request. */
    static Map<String, String> newRequestId() {
        return Map.of("client", Long.toUnsignedString(RANDOM.nextLong() | 1), "sequence", "1");
    }

    static boolean isRefusal(IOException error, String code) {
        return error instanceof Refused refused && refused.code.equals(code);
    }

    Answer call(Rpc rpc, Map<String, ?> request, Duration patience) throws IOException {
        return call(rpc, waited -> request, patience, null);
    }

    /** Tries each address once, for this long. */
    Answer callOnce(Rpc rpc, Map<String, ?> request, Duration timeout) throws IOException {
        return call(rpc, waited -> request, timeout.multipliedBy(addresses.size()), null, true);
    }

    /**
     * Sends a request to one address after another until one answers it, refuses it, or patience runs out.
     *
     * @param request gets the time since the first attempt
     * @param blocks how long the coordinator may hold the request back, which an interrupt ends, or null
     */
    Answer call(Rpc rpc, Function<Duration, Map<String, ?>> request, Duration patience, Duration blocks)
            throws IOException {
        // A pool's next report is more useful than a repeat of this one.
        return call(rpc, request, patience, blocks, rpc == Rpc.REPORT_POOL);
    }

    private Answer call(Rpc rpc, Function<Duration, Map<String, ?>> request, Duration patience, Duration blocks,
            boolean isOneRound) throws IOException {
        int count = addresses.size();
        long start = nowMs();
        long blocksUntil = start + (blocks == null ? 0 : Math.max(0, blocks.toMillis()));
        long end = blocksUntil + patience.toMillis();
        // A member that hangs must leave time for the others.
        long share = Math.clamp(patience.toMillis() / count, SHORTEST_ATTEMPT_MS, LONGEST_ATTEMPT_MS);
        long pause = FIRST_PAUSE_MS;
        int at = current.get();
        IOException failure = null;
        for (int attempt = 1;; attempt++) {
            URI address = addresses.get(at);
            try {
                long timeoutMs = Math.min(Math.max(0, blocksUntil - nowMs()) + share, end - nowMs());
                String body = Json.write(request.apply(Duration.ofMillis(nowMs() - start)));
                return read(rpc, post(address.resolve(rpc.path), body, timeoutMs, blocks != null));
            } catch (InterruptedIOException interrupted) {
                throw interrupted;
            } catch (IOException error) {
                String message = "the coordinator at " + address + ": " + error.getMessage();
                if (error instanceof Refused refused) {
                    throw refused.code.matches("NOT_BEGUN|FORGOTTEN") ? new UnknownXid(message)
                            : new Refused(message, refused.code);
                }
                // An attempt that the end has cut short would hide why the earlier ones failed.
                if (failure == null || nowMs() < end) {
                    failure = new IOException(message, error);
                }
                int next = (at + 1) % count;
                current.compareAndSet(at, next);
                at = next;
                long wait = attempt % count == 0 ? pause : 0;
                if (end - nowMs() <= wait + FIRST_PAUSE_MS || isOneRound && attempt == count) {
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

    private HttpResponse<String> post(URI url, String body, long timeoutMs, boolean isInterruptible)
            throws IOException {
        var request = HttpRequest.newBuilder(url)
                .header("Content-Type", "application/json")
                // A begin then shares the fsync of the transaction's first request.
                .header("Accede-Begin", "early")
                .header(ProcessHeader.NAME, process.value())
                .POST(HttpRequest.BodyPublishers.ofString(body));
        String bearer = token.run();
        if (!bearer.isEmpty()) {
            request.header("Authorization", "Bearer " + bearer);
        }
        var exchange = OwnThreads.send(http, request.build());
        try {
            // The request's own timeout would not cover the body.
            var bounded = exchange.orTimeout(timeoutMs, TimeUnit.MILLISECONDS);
            return isInterruptible ? bounded.get() : bounded.join();
        } catch (InterruptedException interrupted) {
            exchange.cancel(true);
            Thread.currentThread().interrupt();
            throw new InterruptedIOException("the thread was interrupted");
        } catch (CompletionException | ExecutionException error) {
            throw new IOException(describe(error.getCause()), error.getCause());
        }
    }

    private static String describe(Throwable error) {
        if (error instanceof TimeoutException) {
            return "no response in time";
        }
        return error instanceof ConnectException ? "cannot connect; check that it is running" : error.toString();
    }

    private static Answer read(Rpc rpc, HttpResponse<String> response) throws IOException {
        var answer = new Answer(Json.object(response.body()));
        int status = response.statusCode();
        if (status != 200) {
            String refusal = answer.text("refusal");
            String message = (answer.text("message").isEmpty() ? "the request failed" : answer.text("message"))
                    + " (HTTP " + status + ")";
            boolean isTransient =
                    refusal.isEmpty() ? status >= 500 || status == 429 : TRANSIENT_REFUSALS.contains(refusal);
            throw isTransient ? new IOException(message) : new Refused(message, refusal);
        }
        String objection = rpc.objectTo(answer);
        if (objection != null) {
            throw new IOException(objection);
        }
        return answer;
    }

    private static long nowMs() {
        return TimeUnit.NANOSECONDS.toMillis(System.nanoTime());
    }

    /** A response that a retry would not change. */
    static class Refused extends IOException {
        private static final long serialVersionUID = 1;

        /** Such as LOCK_WAIT_TIMED_OUT, or "". */
        private final String code;

        Refused(String message, String code) {
            super(message);
            this.code = code;
        }
    }

    /** The coordinator has never begun the transaction, or has forgotten it. */
    static final class UnknownXid extends Refused {
        private static final long serialVersionUID = 1;

        UnknownXid(String message) {
            super(message, "");
        }
    }
}
