package accede;

import jakarta.servlet.AsyncContext;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.Filter;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.lang.reflect.Method;
import java.util.Collections;
import java.util.Set;

/**
 * Runs each request in the transaction that its headers name, or in none. It responds with 400 if the XID is malformed
 * or the request names two transactions.
 *
 * <p>For asynchronous requests, register it with async support and for the dispatcher types REQUEST and ASYNC. Tasks
 * passed to {@link AsyncContext#start} run in the transaction of the thread that passes them.
 */
public final class XidFilter implements Filter {
    private static final Set<String> SAFE_METHODS = Set.of("GET", "HEAD", "OPTIONS", "TRACE");

    private final boolean isStrict;

    /** Creates a filter that also accepts requests without an XID. */
    public XidFilter() {
        this(false);
    }

    private XidFilter(boolean isStrict) {
        this.isStrict = isStrict;
    }

    /** Returns a filter that refuses a request without an XID, unless its method is GET, HEAD, OPTIONS or TRACE. */
    public static XidFilter strict() {
        return new XidFilter(true);
    }

    @Override
    public void doFilter(ServletRequest request, ServletResponse response, FilterChain chain)
            throws IOException, ServletException {
        DispatcherType type = request.getDispatcherType();
        // A forward or include stays on its thread, which may have begun a transaction since. An error page is in none.
        if (type != DispatcherType.REQUEST && type != DispatcherType.ASYNC) {
            chain.doFilter(request, response);
            return;
        }
        var http = (HttpServletRequest) request;
        Xid xid;
        try {
            xid = Xid.fromHeaders(name -> Collections.list(http.getHeaders(name))).orElse(null);
        } catch (IllegalArgumentException invalid) {
            refuse(response, invalid.getMessage());
            return;
        }
        if (xid == null && isStrict && !SAFE_METHODS.contains(http.getMethod())) {
            refuse(response, "this service requires a transaction, and the request has no header " + Xid.HEADER
                    + "; nothing was done. Make the call inside a transaction, with a client that sends the header");
            return;
        }
        Xid outer = XidContext.swap(xid);
        try {
            chain.doFilter(new Request(http), response);
        } finally {
            XidContext.swap(outer);
        }
    }

    private static void refuse(ServletResponse response, String text) throws IOException {
        ((HttpServletResponse) response).setStatus(HttpServletResponse.SC_BAD_REQUEST);
        response.setContentType("text/plain; charset=utf-8");
        response.getWriter().println(text);
    }

    private static final class Request extends HttpServletRequestWrapper {
        Request(HttpServletRequest request) {
            super(request);
        }

        @Override
        public AsyncContext startAsync() {
            return carrying(super.startAsync());
        }

        @Override
        public AsyncContext startAsync(ServletRequest request, ServletResponse response) {
            return carrying(super.startAsync(request, response));
        }

        @Override
        public AsyncContext getAsyncContext() {
            return carrying(super.getAsyncContext());
        }

        private static AsyncContext carrying(AsyncContext context) {
            return new Forwarder(context) {
                @Override
                Object handle(Object wrapper, Method method, Object[] arguments) throws Throwable {
                    if (method.getName().equals("start")) {
                        arguments[0] = XidContext.carry((Runnable) arguments[0]);
                    }
                    return forward(method, arguments);
                }
            }.as(AsyncContext.class);
        }
    }
}
