package accede;

import jakarta.servlet.AsyncContext;
import jakarta.servlet.AsyncEvent;
import jakarta.servlet.AsyncListener;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.function.Function;

/**
 * Runs each request in the transaction that its headers name, or in none. It responds with 400 if a header is
 * malformed, or the request names two transactions or lacks the proof of its XID.
 *
 * <p>Under an XID it holds the response until the application is done, and replaces a success by 424 if the request's
 * work is not all in the transaction. A stream of events, or a body over 1 MiB, is released early, and later writes
 * are refused. A request that writes, and then throws or responds with an error, rolls the transaction back.
 * The 424 of a request that is rollback-only keeps the application's body.
 * A request that repeats a call which may have written gets 424, and does not reach the application. With a safe
 * method, it gets 424 once it has written. So does a request that may write, but is redirected before it has.
 *
 * <p>For asynchronous requests, register it with async support and for the dispatcher types REQUEST and ASYNC. Tasks
 * passed to {@link AsyncContext#start} run in the transaction of the thread that passes them.
 */
public final class XidFilter implements Filter {
    private static final String EXCHANGE = Exchange.class.getName();
    private static final String WAS_REFUSED = LostRequest.class.getName();
    private static final FilterChain NO_HANDLER = (request, response) -> { };

    private final Admission admission;

    /** Creates a filter that also accepts requests without an XID. */
    public XidFilter() {
        this(new Admission(false));
    }

    private XidFilter(Admission admission) {
        this.admission = admission;
    }

    /** Returns a filter that refuses a request without an XID, unless its method is GET, HEAD, OPTIONS or TRACE. */
    public static XidFilter strict() {
        return new XidFilter(new Admission(true));
    }

    /** Returns a copy that runs a request without an XID as in {@link XidContext#local(Work)}. */
    public XidFilter localByDefault() {
        return localByDefault(true);
    }

    /** Returns a copy with that option on or off. It is on by default. Off, such a request is unmarked. */
    public XidFilter localByDefault(boolean isOn) {
        return new XidFilter(admission.localByDefault(isOn));
    }

    /** Returns a copy that asks this client for outcomes and rollbacks, instead of the environment's. */
    public XidFilter client(Accede accede) {
        return new XidFilter(admission.with(Objects.requireNonNull(accede)));
    }

    /**
     * For a framework's integration: returns a filter for the front of the chain. The filters between that one and
     * this one then run as in {@link XidContext#job(Work)}. Register both for the same requests.
     */
    public Filter vanguard() {
        return this::filterAround;
    }

    /**
     * For a framework's integration: says that the request's handler has thrown. Under an XID, an exception handler
     * then cannot turn that into a success.
     */
    public static void noteException(ServletRequest request, Throwable error) {
        if (request.getAttribute(EXCHANGE) instanceof Exchange exchange) {
            exchange.response.noteException(error);
        }
    }

    /** An attribute keeps the mark for an error page, before which a container may drop the headers. */
    private static void markRefusals(Scope scope, ServletRequest request, ServletResponse response) {
        scope.lostRequest().ifPresent(lost -> {
            lost.onRefusal(() -> {
                request.setAttribute(WAS_REFUSED, true);
                ((HttpServletResponse) response).setHeader(StrictCall.ROLLBACK_ONLY_HEADER, "1");
            });
            if (request.getAttribute(WAS_REFUSED) != null) {
                lost.noteRefusal();
            }
        });
    }

    private void filterAround(ServletRequest request, ServletResponse response, FilterChain chain)
            throws IOException, ServletException {
        if (XidContext.ownScope() != Scope.NONE) {
            chain.doFilter(request, response);
            return;
        }
        var http = (HttpServletRequest) request;
        Scope scope = admission.around(headersOf(http), isSafe(http));
        markRefusals(scope, request, response);
        XidContext.swap(scope);
        try {
            chain.doFilter(request, response);
        } finally {
            XidContext.swap(Scope.NONE);
            scope.endRequest();
        }
    }

    private static Function<String, List<String>> headersOf(HttpServletRequest request) {
        return name -> Collections.list(request.getHeaders(name));
    }

    private static boolean isSafe(HttpServletRequest request) {
        return Headers.SAFE_METHODS.contains(request.getMethod());
    }

    @Override
    public void doFilter(ServletRequest request, ServletResponse response, FilterChain chain)
            throws IOException, ServletException {
        DispatcherType type = request.getDispatcherType();
        if (type == DispatcherType.ERROR) {
            filterAround(request, response, chain);
            return;
        }
        // A forward or include stays on its thread, which may have begun a transaction since.
        if (type != DispatcherType.REQUEST && type != DispatcherType.ASYNC) {
            chain.doFilter(request, response);
            return;
        }
        var http = (HttpServletRequest) request;
        if (request.getAttribute(EXCHANGE) instanceof Exchange exchange) {
            exchange.dispatch(AsyncRequest.wrap(http, exchange), response, chain);
            return;
        }
        Scope scope;
        try {
            scope = admission.admit(headersOf(http), isSafe(http), Actions.exist());
        } catch (IllegalArgumentException refused) {
            int status = refused instanceof Proofs.Unchecked ? BufferedResponse.FAILED_DEPENDENCY
                    : HttpServletResponse.SC_BAD_REQUEST;
            if (Headers.hasLostXid(headersOf(http))) {
                ((HttpServletResponse) response).setHeader(StrictCall.ROLLBACK_ONLY_HEADER, "1");
            }
            BufferedResponse.sendText((HttpServletResponse) response, status, refused.getMessage());
            return;
        }
        if (scope.xid != null) {
            var exchange = new Exchange(scope, http, (HttpServletResponse) response);
            request.setAttribute(EXCHANGE, exchange);
            // Without the handler, the response is that of any request that is rollback-only.
            boolean mayRun = exchange.permit.mayRun();
            exchange.dispatch(AsyncRequest.wrap(http, exchange), exchange.response, mayRun ? chain : NO_HANDLER);
            return;
        }
        markRefusals(scope, request, response);
        var watched = new WatchedResponse((HttpServletResponse) response, scope);
        filterIn(scope, AsyncRequest.wrap(http, null), watched, chain);
    }

    private static void filterIn(Scope scope, ServletRequest request, ServletResponse response, FilterChain chain)
            throws IOException, ServletException {
        Scope outer = XidContext.swap(scope);
        try {
            chain.doFilter(request, response);
        } finally {
            XidContext.swap(outer);
            if (request.isAsyncStarted()) {
                request.getAsyncContext().addListener(new EndOfRequest(scope));
            } else {
                scope.endRequest();
            }
        }
    }

    private record EndOfRequest(Scope scope) implements AsyncListener {
        @Override
        public void onComplete(AsyncEvent event) {
            scope.endRequest();
        }

        @Override
        public void onStartAsync(AsyncEvent event) {
            event.getAsyncContext().addListener(this);
        }

        @Override
        public void onTimeout(AsyncEvent event) {
            // onComplete follows.
        }

        @Override
        public void onError(AsyncEvent event) {
            // onComplete follows.
        }
    }
}
