package accede;

import java.io.IOException;
import java.net.Authenticator;
import java.net.CookieHandler;
import java.net.ProxySelector;
import java.net.http.HttpClient;
import java.net.http.HttpHeaders;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import java.net.http.HttpResponse.BodyHandler;
import java.net.http.HttpResponse.PushPromiseHandler;
import java.net.http.WebSocket;
import java.time.Duration;
import java.util.Arrays;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.Executor;
import java.util.function.Consumer;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLParameters;

/** An HTTP client that adds the XID of the sending thread to each request. */
public final class XidHttpClient extends HttpClient {
    private final HttpClient client;
    /** The error statuses that do not roll back, or null if this client is not strict. */
    private final Set<Integer> allowed;

    /** Wraps a client so that it is {@link #strict}. Closing the wrapper closes that client. */
    public XidHttpClient(HttpClient client) {
        this(client, Set.of());
    }

    /** Wraps a client so that it is {@link #strict}, and allows these statuses. */
    public XidHttpClient(HttpClient client, int... allowed) {
        this(client, Arrays.stream(allowed).boxed().collect(Collectors.toUnmodifiableSet()));
    }

    private XidHttpClient(HttpClient client, Set<Integer> allowed) {
        this.client = Objects.requireNonNull(client);
        this.allowed = allowed;
    }

    /** Wraps a client, and leaves failures to the caller, unless the called service is rollback-only. */
    public static XidHttpClient lenient(HttpClient client) {
        OptOuts.note("XidHttpClient.lenient");
        return new XidHttpClient(client, (Set<Integer>) null);
    }

    /**
     * Wraps a client so that the transaction rolls back after a status from 400 on, other than the allowed ones, and
     * after an error, a timeout or a cancellation. The caller still gets the response or the exception.
     */
    public static XidHttpClient strict(HttpClient client, int... allowed) {
        return new XidHttpClient(client, allowed);
    }

    /** The call is null unless it {@link #isWatched}. */
    private HttpRequest withXid(HttpRequest request, StrictCall call) {
        boolean isSafe = Headers.SAFE_METHODS.contains(request.method());
        String presentId = request.headers().firstValue(StrictCall.ID_HEADER).orElse(null);
        Map<String, String> own = allowed == null ? Headers.writeCall(XidContext.awaitScope(), presentId)
                : StrictCall.headers(request.method(), presentId);
        if (call != null) {
            call.sending(own);
        }
        if (own.isEmpty()) {
            return request;
        }
        if (allowed == null && !isSafe) {
            Effects.note(XidContext.scope());
        }
        boolean hasXid = own.containsKey(Xid.HEADER);
        var copy = HttpRequest.newBuilder(
                request, (name, value) -> !hasXid || Headers.NAMES.stream().noneMatch(name::equalsIgnoreCase));
        own.forEach(copy::header);
        return copy.build();
    }

    private boolean isWatched() {
        return allowed != null && StrictCall.isNeeded();
    }

    private static <T> BodyHandler<T> heedingHeaders(HttpRequest request, BodyHandler<T> body) {
        Scope scope = XidContext.scope();
        Consumer<Boolean> noteResponse = scope.noteCall(Headers.SAFE_METHODS.contains(request.method()));
        return scope.xid == null ? body : response -> {
            noteResponse.accept(StrictCall.mayHaveWritten(request.method(), values(response.headers())));
            scope.noteMarks(values(response.headers()));
            if (response.headers().firstValue(StrictCall.ROLLBACK_ONLY_HEADER).isPresent()) {
                StrictCall.fail(scope, StrictCall.name(request.method(), request.uri().toString()),
                        "status " + response.statusCode());
            }
            return body.apply(response);
        };
    }

    private static UnaryOperator<String> values(HttpHeaders headers) {
        return name -> String.join(",", headers.allValues(name));
    }

    /** The page to which a gateway redirects may confirm the XID, although the request itself was never handled. */
    private static void checkRedirects(StrictCall call, HttpResponse<?> response) {
        response.previousResponse().ifPresent(redirect -> {
            checkRedirects(call, redirect);
            if (Headers.isFinalRedirect(redirect.statusCode())) {
                call.check(redirect.request().method(), redirect.statusCode(), values(redirect.headers()));
            }
        });
    }

    private void end(StrictCall call, HttpRequest request, HttpResponse<?> response) {
        try {
            checkRedirects(call, response);
            call.check(request.method(), response.statusCode(), values(response.headers()));
        } catch (IllegalStateException refused) {
            // The caller never gets the body, which may be a stream.
            if (response.body() instanceof AutoCloseable stream) {
                try {
                    stream.close();
                } catch (Exception error) {
                    refused.addSuppressed(error);
                }
            }
            throw refused;
        }
        call.responded(response.statusCode(), allowed,
                response.headers().firstValue(StrictCall.ROLLBACK_ONLY_HEADER).isPresent());
    }

    @Override
    public <T> HttpResponse<T> send(HttpRequest request, BodyHandler<T> body) throws IOException, InterruptedException {
        if (!isWatched()) {
            return client.send(withXid(request, null), heedingHeaders(request, body));
        }
        var call = StrictCall.begin(request.method(), request.uri());
        try {
            HttpResponse<T> response = client.send(withXid(request, call), WatchedBody.of(body, call));
            end(call, request, response);
            return response;
        } catch (Throwable error) {
            call.failed(error);
            throw error;
        }
    }

    @Override
    public <T> CompletableFuture<HttpResponse<T>> sendAsync(HttpRequest request, BodyHandler<T> body) {
        return sendAsync(request, body, null);
    }

    @Override
    public <T> CompletableFuture<HttpResponse<T>> sendAsync(
            HttpRequest request, BodyHandler<T> body, PushPromiseHandler<T> pushes) {
        CompletableFuture<Void> ready = StrictCall.whenReady();
        if (!ready.isDone()) {
            return ready.thenComposeAsync(none -> sendAsync(request, body, pushes), XidContext.pinned(Runnable::run));
        }
        if (!isWatched()) {
            return client.sendAsync(withXid(request, null), heedingHeaders(request, body), pushes);
        }
        var call = StrictCall.begin(request.method(), request.uri());
        try {
            HttpRequest sent = withXid(request, call);
            var result = client.sendAsync(sent, WatchedBody.of(body, call), pushes).thenApply(response -> {
                end(call, request, response);
                return response;
            });
            // On the caller's own future, which it may also cancel or let time out. A caller that wakes before this
            // has run finds the call still in flight, which rolls back too.
            result.whenComplete((response, error) -> {
                if (error != null) {
                    call.failed(error instanceof CompletionException ? error.getCause() : error);
                }
            });
            return result;
        } catch (RuntimeException error) {
            call.failed(error);
            throw error;
        }
    }

    @Override
    public Optional<CookieHandler> cookieHandler() {
        return client.cookieHandler();
    }

    @Override
    public Optional<Duration> connectTimeout() {
        return client.connectTimeout();
    }

    @Override
    public Redirect followRedirects() {
        return client.followRedirects();
    }

    @Override
    public Optional<ProxySelector> proxy() {
        return client.proxy();
    }

    @Override
    public SSLContext sslContext() {
        return client.sslContext();
    }

    @Override
    public SSLParameters sslParameters() {
        return client.sslParameters();
    }

    @Override
    public Optional<Authenticator> authenticator() {
        return client.authenticator();
    }

    @Override
    public Version version() {
        return client.version();
    }

    @Override
    public Optional<Executor> executor() {
        return client.executor();
    }

    @Override
    public WebSocket.Builder newWebSocketBuilder() {
        return client.newWebSocketBuilder();
    }

    @Override
    public void shutdown() {
        client.shutdown();
    }

    @Override
    public void shutdownNow() {
        client.shutdownNow();
    }

    @Override
    public boolean awaitTermination(Duration duration) throws InterruptedException {
        return client.awaitTermination(duration);
    }

    @Override
    public boolean isTerminated() {
        return client.isTerminated();
    }

    @Override
    public void close() {
        client.close();
    }
}
