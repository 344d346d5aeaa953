package accede.spring;

import accede.StrictCall;
import accede.Xid;
import feign.Capability;
import feign.Client;
import feign.Feign;
import feign.InvocationHandlerFactory;
import feign.InvocationHandlerFactory.MethodHandler;
import feign.Request;
import feign.Response;
import feign.ResponseInterceptor;
import feign.codec.Decoder;
import feign.codec.ErrorDecoder;
import java.io.IOException;
import java.lang.reflect.Method;
import java.net.ConnectException;
import java.net.NoRouteToHostException;
import java.net.UnknownHostException;
import java.util.Arrays;
import java.util.Collection;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.TreeMap;
import java.util.WeakHashMap;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;
import org.springframework.aop.support.AopUtils;

/**
 * Makes a Feign client send the XID, and roll the transaction back after a failed call. An attempt that is retried
 * counts too, if it may have written. The starter adds it to each {@code @FeignClient}.
 */
public final class StrictCapability implements Capability {
    private static final ThreadLocal<Attempt> LAST = new ThreadLocal<>();
    /** The interfaces whose methods a capability watches. */
    private static final Set<Class<?>> WATCHED = Collections.synchronizedSet(Collections.newSetFromMap(
            new WeakHashMap<>()));

    private final Set<Integer> allowed;
    private final boolean watchesMethods;

    /** Creates a capability for which these error statuses are no failure. */
    public StrictCapability(int... allowed) {
        this(Arrays.stream(allowed).boxed().collect(Collectors.toUnmodifiableSet()), true);
    }

    private StrictCapability(Set<Integer> allowed, boolean watchesMethods) {
        this.allowed = allowed;
        this.watchesMethods = watchesMethods;
    }

    /** Returns a copy for a client whose methods {@link FeignClients} watches from outside. */
    StrictCapability forRequestsOnly() {
        return new StrictCapability(allowed, false);
    }

    @Override
    public Client enrich(Client client) {
        return (request, options) -> {
            String method = request.httpMethod().name();
            if (LAST.get() != null) {
                return send(client, request, options, LAST.get());
            }
            if (!StrictCall.isNeeded()) {
                return client.execute(with(request, StrictCall.headers(method)), options);
            }
            // The builder has replaced the handler, so each request is a call of its own.
            var attempt = new Attempt(StrictCall.begin(StrictCall.name(method, request.url())));
            try {
                Response response = send(client, request, options, attempt);
                end(attempt, null);
                return response;
            } catch (Throwable error) {
                end(attempt, describe(error));
                throw error;
            }
        };
    }

    private static Response send(Client client, Request request, Request.Options options, Attempt attempt)
            throws IOException {
        String method = request.httpMethod().name();
        attempt.checkRepeat();
        attempt.request = request;
        attempt.status = 0;
        attempt.hiddenFailure = "no response";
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
        attempt.hiddenFailure = null;
        attempt.mayHaveWritten = StrictCall.mayHaveWritten(method, headers(response));
        attempt.isRollbackOnly = response.headers().containsKey(StrictCall.ROLLBACK_ONLY_HEADER);
        return checked(attempt.call, request, response);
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
    public Decoder enrich(Decoder decoder) {
        return noteFailures(Decoder.class, decoder);
    }

    @Override
    public ResponseInterceptor enrich(ResponseInterceptor interceptor) {
        return noteFailures(ResponseInterceptor.class, interceptor);
    }

    /** Notes a status that Feign takes for an error, such as a redirect. Feign finds this method by reflection. */
    public ErrorDecoder enrich(ErrorDecoder decoder) {
        return (method, response) -> {
            noteFailure("status " + response.status());
            return decoder.decode(method, response);
        };
    }

    /** By reflection, because a response interceptor has another method in each version of Feign. */
    private static <T> T noteFailures(Class<T> type, T target) {
        return type.cast(Proxies.implementing(type, (proxy, method, arguments) -> {
            try {
                return AopUtils.invokeJoinpointUsingReflection(target, method, arguments);
            } catch (Exception error) {
                noteFailure(describe(error));
                throw error;
            }
        }));
    }

    /** A fallback may hide the failure from {@link #watch}. */
    private static void noteFailure(String failure) {
        if (LAST.get() != null) {
            LAST.get().hiddenFailure = failure;
        }
    }

    @Override
    public InvocationHandlerFactory enrich(InvocationHandlerFactory factory) {
        return !watchesMethods ? factory : (target, handlers) -> {
            WATCHED.add(target.type());
            Map<Method, MethodHandler> watched = new LinkedHashMap<>();
            // A default method only calls the others.
            handlers.forEach((method, handler) -> {
                String name = Feign.configKey(target.type(), method);
                watched.put(method, method.isDefault() ? handler : given -> watch(name, false, handler, given));
            });
            return factory.create(target, watched);
        };
    }

    static boolean watchesMethodsOf(Class<?> client) {
        return WATCHED.contains(client);
    }

    /** Makes a call. A handler that may fall back can return although its request has failed, or was never sent. */
    Object watch(String name, boolean mayFallBack, MethodHandler handler, Object[] arguments) throws Throwable {
        if (!StrictCall.isNeeded()) {
            return handler.invoke(arguments);
        }
        // An interceptor may call another client, for example for a token.
        Attempt outer = LAST.get();
        var attempt = new Attempt(StrictCall.begin(name));
        LAST.set(attempt);
        String failure = null;
        try {
            Object result = handler.invoke(arguments);
            failure = mayFallBack ? attempt.hiddenFailure : null;
            return result;
        } catch (Throwable error) {
            failure = describe(error);
            throw error;
        } finally {
            LAST.set(outer);
            end(attempt, failure);
        }
    }

    /** Without the message, which may contain the whole URL. */
    private static String describe(Throwable error) {
        return error.getClass().getName();
    }

    private void end(Attempt attempt, String failure) {
        boolean isAllowed = allowed.contains(attempt.status) && !attempt.isRollbackOnly;
        if (attempt.status >= 400 && !isAllowed) {
            attempt.call.failed("status " + attempt.status + attempt.where());
        } else if (failure != null && !isAllowed) {
            attempt.call.failed(failure + attempt.where());
        } else {
            attempt.call.succeeded();
        }
    }

    /** The latest request of a call, and its status or 0. */
    private static final class Attempt {
        private final StrictCall call;
        /** Null until a request has had one. The attempts of a {@code Retryer} repeat it. */
        private String id;
        private Request request;
        private int status;
        /** Why a result can only be a fallback's, or null. */
        private String hiddenFailure = "no request sent, as when the call is blocked";
        private boolean isRollbackOnly;
        private boolean mayHaveWritten;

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
            if (mayHaveWritten) {
                // Without a response, that is the only error which Feign retries.
                call.failed((status == 0 ? "an IOException" : "status " + status) + where()
                        + ", and was repeated although it may have written");
            }
        }

        String where() {
            return request == null ? "" : " for " + StrictCall.name(request.httpMethod().name(), request.url());
        }
    }
}
