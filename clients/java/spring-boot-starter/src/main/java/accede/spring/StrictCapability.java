package accede.spring;

import accede.Checks;
import accede.StrictCall;
import accede.Xid;
import accede.XidContext;
import feign.Capability;
import feign.Client;
import feign.Feign;
import feign.InvocationHandlerFactory;
import feign.InvocationHandlerFactory.MethodHandler;
import feign.Request;
import feign.Response;
import java.io.IOException;
import java.lang.reflect.Method;
import java.net.ConnectException;
import java.net.NoRouteToHostException;
import java.net.UnknownHostException;
import java.util.Arrays;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;

/**
 * Makes a Feign client send the XID, and roll the transaction back after a failed call. An attempt that is retried
 * counts too, if it may have written. The starter adds it to each {@code @FeignClient}.
 */
public final class StrictCapability implements Capability {
    private static final ThreadLocal<Attempt> LAST = new ThreadLocal<>();

    private final Set<Integer> allowed;

    /** Creates a capability for which these error statuses are no failure. */
    public StrictCapability(int... allowed) {
        this.allowed = Arrays.stream(allowed).boxed().collect(Collectors.toUnmodifiableSet());
    }

    @Override
    public Client enrich(Client client) {
        return (request, options) -> {
            String method = request.httpMethod().name();
            Attempt attempt = LAST.get();
            if (attempt == null) {
                return client.execute(with(request, StrictCall.headers(method)), options);
            }
            attempt.checkRepeat();
            attempt.request = request;
            attempt.status = 0;
            attempt.mayHaveWritten = StrictCall.mayHaveWritten(method, name -> null);
            Response response;
            try {
                response = client.execute(with(request, attempt.headers(method)), options);
            } catch (IOException error) {
                attempt.mayHaveWritten &= !isFailureToConnect(error);
                attempt.call.unanswered(attempt.mayHaveWritten);
                throw error;
            }
            attempt.status = response.status();
            attempt.mayHaveWritten = StrictCall.mayHaveWritten(method, headers(response));
            attempt.reportsWrites = response.headers().containsKey("x-accede-written");
            attempt.isRollbackOnly = response.headers().containsKey(StrictCall.ROLLBACK_ONLY_HEADER);
            return checked(attempt.call, request, response);
        };
    }

    /** Each HTTP client has its own class for the timeout, or only a message. */
    private static boolean isFailureToConnect(IOException error) {
        return error instanceof ConnectException || error instanceof UnknownHostException
                || error instanceof NoRouteToHostException
                || error.getClass().getName().endsWith("ConnectTimeoutException")
                || "connect timed out".equalsIgnoreCase(error.getMessage());
    }

    private static UnaryOperator<String> headers(Response response) {
        return name -> String.join(",", response.headers().getOrDefault(name, List.of()));
    }

    private static Response checked(StrictCall call, Request request, Response response) throws IOException {
        UnaryOperator<String> headers = headers(response);
        try {
            call.check(request.httpMethod().name(), response.status(), headers);
        } catch (IllegalStateException refused) {
            response.close();
            throw refused;
        }
        Response.Body body = response.body();
        // Such a body is already in memory.
        if (call.awaitsBody() && (body == null || body.isRepeatable())) {
            call.bodyEnded();
        }
        return !call.awaitsBody() ? response : response.toBuilder()
                .body(new WatchedStream(body::asInputStream, headers.apply("content-type"), call), body.length())
                .build();
    }

    private static Request with(Request request, Map<String, String> own) {
        var headers = new TreeMap<String, Collection<String>>(String.CASE_INSENSITIVE_ORDER);
        headers.putAll(request.headers());
        if (own.containsKey(Xid.HEADER)) {
            headers.remove(StrictCall.ID_HEADER);
        }
        own.forEach((name, value) -> headers.put(name, List.of(value)));
        return Request.create(request.httpMethod(), request.url(), headers, request.body(), request.charset(),
                request.requestTemplate());
    }

    @Override
    public InvocationHandlerFactory enrich(InvocationHandlerFactory factory) {
        return (target, handlers) -> {
            Map<Method, MethodHandler> watched = new LinkedHashMap<>();
            // A default method only calls the others.
            handlers.forEach((method, handler) -> watched.put(method,
                    method.isDefault() ? handler : watching(Feign.configKey(target.type(), method), handler)));
            return factory.create(target, watched);
        };
    }

    private MethodHandler watching(String name, MethodHandler handler) {
        return arguments -> {
            if (XidContext.current().isEmpty()) {
                return handler.invoke(arguments);
            }
            var call = StrictCall.begin(name);
            // An interceptor may call another client, for example for a token.
            Attempt outer = LAST.get();
            var attempt = new Attempt(call);
            LAST.set(attempt);
            Throwable failure = null;
            try {
                return handler.invoke(arguments);
            } catch (Throwable error) {
                failure = error;
                throw error;
            } finally {
                LAST.set(outer);
                end(call, attempt, failure);
            }
        };
    }

    private void end(StrictCall call, Attempt attempt, Throwable failure) {
        boolean isAllowed = allowed.contains(attempt.status) && !attempt.isRollbackOnly;
        if (attempt.status >= 400 && !isAllowed) {
            call.failed("status " + attempt.status + attempt.where());
        } else if (failure != null && !isAllowed) {
            call.failed(failure.getClass().getName() + attempt.where());
        } else {
            call.succeeded();
        }
    }

    /** The latest request of a call, and its status or 0. */
    private static final class Attempt {
        private final StrictCall call;
        /** Null until a request has had one. The attempts of a {@code Retryer} repeat it. */
        private String id;
        private Request request;
        private int status;
        private boolean isRollbackOnly;
        private boolean mayHaveWritten;
        private boolean reportsWrites;

        Attempt(StrictCall call) {
            this.call = call;
        }

        Map<String, String> headers(String method) {
            Map<String, String> own = StrictCall.headers(method, id);
            id = own.get(StrictCall.ID_HEADER);
            call.sending(own);
            return own;
        }

        void checkRepeat() {
            if (!mayHaveWritten) {
                return;
            }
            // Without a response, that is the only error which Feign retries.
            String failure = (status == 0 ? "an IOException" : "status " + status) + where()
                    + ", and was repeated although it may have written";
            // A response that says nothing about writes often comes from a gateway.
            if (status == 0 || reportsWrites || isRollbackOnly) {
                call.failed(failure);
            } else if (Checks.refuses("repeated call", "a Feign call failed with " + failure)) {
                call.failed(Checks.explain(failure));
            }
        }

        String where() {
            return request == null ? "" : " for " + StrictCall.name(request.httpMethod().name(), request.url());
        }
    }
}
