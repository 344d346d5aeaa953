package accede;

import jakarta.servlet.AsyncContext;
import jakarta.servlet.AsyncEvent;
import jakarta.servlet.AsyncListener;
import jakarta.servlet.DispatcherType;
import jakarta.servlet.FilterChain;
import jakarta.servlet.ServletException;
import jakarta.servlet.ServletResponse;
import jakarta.servlet.http.HttpServletRequest;
import jakarta.servlet.http.HttpServletResponse;
import java.io.IOException;
import java.lang.System.Logger.Level;

/**
 * An HTTP request under an XID, over all its dispatches and tasks. It ends with a dispatch that does not make it
 * asynchronous, or once it has been completed and none of its tasks is running.
 */
final class Exchange implements AsyncListener {
    private static final System.Logger LOG = System.getLogger(XidFilter.class.getName());

    final Scope scope;
    final BufferedResponse response;
    final CallPermit permit;

    private int runningDispatches;
    private int runningTasks;
    /** Null unless the latest dispatch has made the request asynchronous. */
    private AsyncContext async;
    private boolean isCompleteRequested;
    private boolean hasEnded;
    /** Whether a timeout or an error has ended the request, whose handler may still run in a thread of its own. */
    private volatile boolean isCutShort;
    /** Set when the next dispatch has only to abort the connection. */
    private volatile boolean isAborting;

    Exchange(Scope scope, HttpServletRequest request, HttpServletResponse response) {
        this.scope = scope;
        String target = request.getMethod() + " " + request.getRequestURI();
        boolean isSafeMethod = Headers.SAFE_METHODS.contains(request.getMethod());
        permit = new CallPermit(scope, target, isSafeMethod);
        var failure = new RequestFailure(scope, target, isSafeMethod);
        this.response = new BufferedResponse(scope, failure, permit, response, this::isAsync);
    }

    void dispatch(HttpServletRequest request, ServletResponse wrapped, FilterChain chain)
            throws IOException, ServletException {
        if (isAborting) {
            throw abort();
        }
        synchronized (this) {
            runningDispatches++;
            if (request.getDispatcherType() == DispatcherType.ASYNC) {
                async = null;
            }
        }
        Scope outer = XidContext.swap(scope);
        try {
            chain.doFilter(request, wrapped);
        } catch (Throwable failure) {
            if (!replaceAfter(failure)) {
                throw failure;
            }
        } finally {
            XidContext.swap(outer);
            synchronized (this) {
                runningDispatches--;
                // An exception ends the request here.
                if (async == null) {
                    releasePermit();
                }
            }
        }
        endIfDone();
    }

    private synchronized void releasePermit() {
        if (runningDispatches == 0 && runningTasks == 0 && !isCutShort) {
            permit.release();
        }
    }

    /** Returns whether the caller has been sent 424. Otherwise the container responds with 500, or aborts. */
    private boolean replaceAfter(Throwable failure) {
        response.fail(Admission.failedAfterResponse(failure));
        if (!isAsync() && response.isReplaceable()) {
            LOG.log(Level.ERROR, "a request in transaction " + scope.xid + " failed, and responds with 424", failure);
            return true;
        }
        response.discard();
        return false;
    }

    /** An exception after the response is committed is the only way that servlets have to abort a connection. */
    private IOException abort() {
        return new IOException("the response is aborted, because "
                + Admission.objection(scope, scope.rollBackReason()));
    }

    private synchronized boolean isAsync() {
        return async != null;
    }

    synchronized void asyncStarted(AsyncContext context) {
        async = context;
        context.addListener(this);
    }

    /** Starts a task, which holds the response from now on: it may still commit after a call to {@code complete}. */
    void startTask(AsyncContext context, Runnable task) {
        synchronized (this) {
            runningTasks++;
        }
        try {
            context.start(() -> runTask(task));
        } catch (RuntimeException refused) {
            endTask();
            throw refused;
        }
    }

    private void runTask(Runnable task) {
        try {
            task.run();
        } catch (Throwable failure) {
            response.fail(Admission.failedAfterResponse(failure));
            throw failure;
        } finally {
            endTask();
        }
    }

    private void endTask() {
        synchronized (this) {
            runningTasks--;
        }
        endQuietly();
    }

    void complete() {
        synchronized (this) {
            isCompleteRequested = true;
        }
        endQuietly();
    }

    private void endQuietly() {
        try {
            endIfDone();
        } catch (IOException error) {
            LOG.log(Level.DEBUG, "cannot send the response", error);
        }
    }

    private void endIfDone() throws IOException {
        AsyncContext context;
        synchronized (this) {
            if (hasEnded || runningDispatches > 0 || async != null && (!isCompleteRequested || runningTasks > 0)) {
                return;
            }
            hasEnded = true;
            context = async;
        }
        try {
            isAborting = !response.end();
        } finally {
            releasePermit();
            if (context != null && isAborting) {
                context.dispatch();
            } else if (context != null) {
                context.complete();
            }
        }
        if (context == null && isAborting) {
            throw abort();
        }
    }

    @Override
    public void onTimeout(AsyncEvent event) {
        isCutShort = true;
        response.fail("the request timed out before the service was done with it");
    }

    @Override
    public void onError(AsyncEvent event) {
        isCutShort = true;
        if (event.getThrowable() instanceof IOException) {
            response.noteCallerLeft();
        }
        response.fail("the request failed before the service was done with it");
    }

    /** Ends an exchange that the container has completed by itself. */
    @Override
    public void onComplete(AsyncEvent event) throws IOException {
        synchronized (this) {
            if (hasEnded) {
                return;
            }
            hasEnded = true;
        }
        response.end();
    }

    @Override
    public void onStartAsync(AsyncEvent event) {
        // asyncStarted adds this listener again.
    }
}
