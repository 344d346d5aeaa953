package accede;

import jakarta.servlet.AsyncContext;
import jakarta.servlet.AsyncEvent;
import jakarta.servlet.AsyncListener;
import jakarta.servlet.ServletRequest;
import jakarta.servlet.ServletRequestWrapper;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletRequestWrapper;
import jakarta.servlet.http.HttpServletResponse;
import java.lang.reflect.Method;
import java.util.Collections;
import java.util.Enumeration;
import java.util.List;

/**
 * Carries a request's scope into its asynchronous parts, and tells its exchange when they begin and end. It also shows
 * the application the {@link Headers#onwardCallId onward id} of its call.
 */
final class AsyncRequest extends HttpServletRequestWrapper {
    /** Null for a request without an XID. */
    private final Exchange exchange;

    private AsyncRequest(HttpServletRequest request, Exchange exchange) {
        super(request);
        this.exchange = exchange;
    }

    static HttpServletRequest wrap(HttpServletRequest request, Exchange exchange) {
        boolean isWrapped = request instanceof AsyncRequest
                || request instanceof ServletRequestWrapper wrapper && wrapper.isWrapperFor(AsyncRequest.class);
        return isWrapped ? request : new AsyncRequest(request, exchange);
    }

    @Override
    public String getHeader(String name) {
        return isCallId(name) ? Headers.onwardCallId(exchange.scope.callId) : super.getHeader(name);
    }

    @Override
    public Enumeration<String> getHeaders(String name) {
        return isCallId(name) ? Collections.enumeration(List.of(getHeader(name))) : super.getHeaders(name);
    }

    private boolean isCallId(String name) {
        return exchange != null && exchange.scope.callId != null && StrictCall.ID_HEADER.equalsIgnoreCase(name);
    }

    @Override
    public AsyncContext startAsync() {
        // Without arguments, the context would hand out the container's response, which is not held.
        return exchange == null ? carrying(super.startAsync()) : startAsync(this, exchange.response);
    }

    @Override
    public AsyncContext startAsync(ServletRequest request, ServletResponse response) {
        AsyncContext context = super.startAsync(request, response);
        if (exchange != null) {
            exchange.asyncStarted(context);
        }
        return carrying(context);
    }

    @Override
    public AsyncContext getAsyncContext() {
        return carrying(super.getAsyncContext());
    }

    private AsyncContext carrying(AsyncContext context) {
        return new Forwarder(context) {
            @Override
            Object handle(Object wrapper, Method method, Object[] arguments) throws Throwable {
                String name = method.getName();
                if (exchange != null && name.equals("start")) {
                    exchange.startTask(context, XidContext.carry((Runnable) arguments[0]));
                    return null;
                } else if (name.equals("start")) {
                    arguments[0] = XidContext.carry((Runnable) arguments[0]);
                } else if (exchange != null && name.equals("complete")) {
                    exchange.complete();
                    return null;
                } else if (exchange != null && name.equals("addListener")) {
                    arguments[0] = inScope((AsyncListener) arguments[0]);
                } else if (exchange == null && name.equals("getResponse")
                        && context.getResponse() instanceof HttpServletResponse response) {
                    return new WatchedResponse(response, XidContext.ownScope());
                }
                return forward(method, arguments);
            }
        }.as(AsyncContext.class);
    }

    /** A listener that handles a timeout must complete through the wrapper too. */
    private AsyncListener inScope(AsyncListener listener) {
        return new Forwarder(listener) {
            @Override
            Object handle(Object wrapper, Method method, Object[] arguments) throws Throwable {
                if (arguments != null && arguments[0] instanceof AsyncEvent event) {
                    arguments[0] = new AsyncEvent(carrying(event.getAsyncContext()), event.getSuppliedRequest(),
                            event.getSuppliedResponse(), event.getThrowable());
                }
                Scope outer = XidContext.swap(exchange.scope);
                // The container may finish the response only after its listeners, so they cannot wait for the decision.
                Scope outerExempt = LateWork.swapExempt(exchange.scope);
                try {
                    return forward(method, arguments);
                } finally {
                    LateWork.swapExempt(outerExempt);
                    XidContext.swap(outer);
                }
            }
        }.as(AsyncListener.class);
    }
}
