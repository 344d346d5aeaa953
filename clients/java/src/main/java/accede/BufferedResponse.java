package accede;

import static java.nio.charset.StandardCharsets.UTF_8;

import jakarta.servlet.ServletOutputStream;
import jakarta.servlet.http.HttpServletResponse;
import jakarta.servlet.http.HttpServletResponseWrapper;
import java.io.IOException;
import java.io.PrintWriter;
import java.lang.System.Logger.Level;
import java.lang.reflect.Method;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.BooleanSupplier;

/**
 * A response that is not committed until its scope has finished. The status and headers go straight to the container,
 * which sends nothing before the body.
 */
final class BufferedResponse extends HttpServletResponseWrapper {
    private static final System.Logger LOG = System.getLogger(XidFilter.class.getName());
    private static final String CONTENT_ENCODING = "Content-Encoding";
    static final int FAILED_DEPENDENCY = 424;

    private enum State {
        BUFFERED,
        /** Released before the application was done. */
        STREAMING,
        /** Replaced by 424. */
        REPLACED,
        /** Sent, or left to the container's error handling. */
        ENDED,
    }

    private final Scope scope;
    private final RequestFailure failure;
    private final CallPermit permit;
    private final HttpServletResponse container;
    private final BooleanSupplier isAsync;
    /** What outer filters had set, such as the headers for CORS. A replacement keeps them. */
    private final Map<String, List<String>> earlierHeaders = new HashMap<>();
    /** A timeout may end the response while another thread writes to it. */
    private final ReentrantLock lock = new ReentrantLock();
    private final BufferedBody body = new BufferedBody(this);
    private volatile State state = State.BUFFERED;
    private volatile boolean isProduced;
    /** Whether an exception or a timeout may have left the body incomplete. */
    private volatile boolean isBroken;
    /** A redirect, or another call that would commit the response. */
    private volatile Action<IOException> ending;

    BufferedResponse(Scope scope, RequestFailure failure, CallPermit permit, HttpServletResponse response,
            BooleanSupplier isAsync) {
        super(hiddenFromTomcat(response));
        this.isAsync = isAsync;
        this.scope = scope;
        this.failure = failure;
        this.permit = permit;
        container = response;
        response.getHeaderNames().forEach(name -> earlierHeaders.put(name, List.copyOf(response.getHeaders(name))));
    }

    /** After a forward, Tomcat looks for its own response inside the wrappers, and makes it ignore all later output. */
    private static HttpServletResponse hiddenFromTomcat(HttpServletResponse response) {
        Object innermost = response;
        while (innermost instanceof HttpServletResponseWrapper wrapper) {
            innermost = wrapper.getResponse();
        }
        return !innermost.getClass().getName().startsWith("org.apache.catalina.") ? response : new Forwarder(response) {
            @Override
            Object handle(Object wrapper, Method method, Object[] arguments) throws Throwable {
                return forward(method, arguments);
            }
        }.as(HttpServletResponse.class);
    }

    static void sendText(HttpServletResponse response, int status, String text) throws IOException {
        send(response, status, "text/plain; charset=utf-8", (text + "\n").getBytes(UTF_8));
    }

    private static void send(HttpServletResponse response, int status, String type, byte[] bytes) throws IOException {
        response.setStatus(status);
        response.setContentType(type);
        response.setContentLength(bytes.length);
        response.getOutputStream().write(bytes);
    }

    /** Whether the application has produced a success, which the caller has not seen, or has seen as 424. */
    boolean isReplaceable() {
        return state == State.REPLACED || state == State.BUFFERED && isProduced && getStatus() < SC_BAD_REQUEST;
    }

    boolean isStreaming() {
        return state == State.STREAMING;
    }

    /** Ends the response. Returns false if a success has been released that no longer holds. */
    boolean end() throws IOException {
        lock.lock();
        try {
            scope.endRequest();
            boolean holds = state != State.STREAMING || scope.rollBackReason() == null;
            if (state == State.BUFFERED) {
                release(State.ENDED);
            } else if (!holds) {
                failure.report("aborted its response");
            } else if (state == State.STREAMING) {
                state = State.ENDED;
            }
            return holds;
        } finally {
            lock.unlock();
        }
    }

    /** Leaves the response to the container, after {@link #fail}. */
    void discard() {
        lock.lock();
        try {
            scope.endRequest();
            body.clear();
            ending = null;
            if (state == State.BUFFERED && !container.isCommitted()) {
                container.setStatus(SC_INTERNAL_SERVER_ERROR);
            }
            state = State.ENDED;
        } finally {
            lock.unlock();
        }
    }

    private void release(State next) throws IOException {
        if (Headers.passesOnAWrite(scope, container::getHeaders)) {
            scope.noteWrite();
        }
        int status = container.getStatus();
        boolean isSuccess = status < SC_BAD_REQUEST;
        scope.finishRequest(isSuccess);
        boolean isPermitted = permit.mayRespond();
        if (isSuccess) {
            failure.checkSuccess(status);
        }
        boolean stands = isPermitted
                && (isSuccess ? scope.rollBackReason() == null : failure.report("responded with " + status));
        if (!stands && !container.isCommitted()) {
            // After work that was lost or left pending, the body only claims a success.
            boolean mayExplain = isPermitted && (!isSuccess || !scope.hasFailedLate());
            replace(mayExplain && next == State.ENDED && !isBroken && body.size() > 0);
            return;
        }
        mark(!isSuccess);
        // An error's body is complete whatever becomes of the scope.
        state = isSuccess ? next : State.ENDED;
        if (state == State.STREAMING) {
            // With a length, a body whose last byte is out would look complete even if the connection is aborted.
            container.setContentLengthLong(-1);
        }
        body.send();
        if (ending != null) {
            ending.run();
        }
    }

    /** Takes an exception that the framework may go on to handle. */
    void noteException(Throwable error) {
        if (isStreaming()) {
            scope.noteFailure(Admission.failedAfterResponse(error));
        } else {
            failure.noteException(error);
        }
    }

    /** Notes that the connection to the caller has broken. */
    void noteCallerLeft() {
        if (isStreaming()) {
            failure.noteStreamLeft();
        }
    }

    private void replace(boolean keepsBody) throws IOException {
        state = State.REPLACED;
        byte[] buffered = body.toBytes();
        String type = container.getContentType();
        String encoding = String.join(", ", container.getHeaders(CONTENT_ENCODING));
        body.clear();
        container.reset();
        earlierHeaders.forEach((name, values) -> {
            container.setHeader(name, values.get(0));
            values.stream().skip(1).forEach(value -> container.addHeader(name, value));
        });
        mark(false);
        String objection = Admission.objection(scope, scope.rollBackReason());
        LOG.log(Level.WARNING, "a request responds with 424, because {0}", objection);
        if (keepsBody) {
            if (!encoding.isEmpty()) {
                container.setHeader(CONTENT_ENCODING, encoding);
            }
            send(container, FAILED_DEPENDENCY, type, buffered);
        } else {
            sendText(container, FAILED_DEPENDENCY, objection);
        }
        // Otherwise the container could put its error page in this one's place.
        container.flushBuffer();
    }

    /** Finishes the scope after an exception or a timeout, for which the container may send its own error page. */
    void fail(String reason) {
        isBroken = true;
        scope.noteFailure(reason);
        lock.lock();
        try {
            scope.finishRequest(false);
            if (!failure.report("failed") && state == State.BUFFERED && !container.isCommitted()) {
                replace(false);
            } else if (state == State.BUFFERED) {
                mark(true);
            }
        } catch (IOException callerIsGone) {
            // This must not hide the request's own failure.
        } finally {
            lock.unlock();
        }
    }

    /** Confirms the XID, and keeps the caller from allowing an error's status if the scope is rollback-only. */
    private void mark(boolean isOwnError) {
        boolean isHarmless = isOwnError && scope.mayBeRepeated();
        container.setHeader(Headers.JOINED, scope.xid.toString());
        if (scope.callId != null) {
            container.setHeader(StrictCall.ID_HEADER, scope.callId);
        }
        container.setHeader(Headers.WRITTEN, scope.hasWritten() && !isHarmless ? "1" : "0");
        if (scope.conflicts.isRetryable()) {
            container.setHeader(Headers.RETRYABLE, "1");
        }
        if (scope.rollBackReason() != null && !isHarmless) {
            container.setHeader(StrictCall.ROLLBACK_ONLY_HEADER, "1");
        }
    }

    /** Buffers some output, or sends it if the response is released or must be released now. */
    void output(int length, Action<IOException> buffer, Action<IOException> send) throws IOException {
        lock.lock();
        try {
            if (state == State.BUFFERED) {
                if (ending != null) {
                    return;
                }
                noteProduced();
                if (body.size() + (long) length <= StrictCall.MAX_HELD_BYTES && !isEventStream()) {
                    buffer.run();
                    return;
                }
            }
            stream();
            send.run();
        } catch (IOException broken) {
            noteCallerLeft();
            throw broken;
        } finally {
            lock.unlock();
        }
    }

    /** Releases the response before the application is done with it. */
    void stream() throws IOException {
        lock.lock();
        try {
            if (state == State.BUFFERED) {
                release(State.STREAMING);
            }
            if (state == State.REPLACED) {
                throw new IOException(
                        "the response was replaced, because " + Admission.objection(scope, scope.rollBackReason()));
            }
        } finally {
            lock.unlock();
        }
    }

    private boolean isEventStream() {
        String type = getContentType();
        return type != null && type.regionMatches(true, 0, "text/event-stream", 0, "text/event-stream".length());
    }

    private void noteProduced() {
        if (!isProduced) {
            isProduced = true;
            scope.work().forEach(PendingWork::responseProduced);
        }
    }

    @Override
    public ServletOutputStream getOutputStream() throws IOException {
        return body.stream(super.getOutputStream());
    }

    @Override
    public PrintWriter getWriter() throws IOException {
        return body.writer(super.getWriter());
    }

    @Override
    public void flushBuffer() throws IOException {
        output(0, () -> { }, super::flushBuffer);
    }

    @Override
    public boolean isCommitted() {
        return ending != null || state == State.REPLACED || super.isCommitted();
    }

    @Override
    public void resetBuffer() {
        requireUnreleased();
        super.resetBuffer();
        body.clear();
    }

    @Override
    public void reset() {
        requireUnreleased();
        super.reset();
        body.clear();
    }

    /** An error handler resets the response first, which is the only sign that a stream has failed. */
    private void requireUnreleased() {
        if (state == State.STREAMING || state == State.REPLACED) {
            scope.noteFailure("the service failed after its response had been released");
            throw new IllegalStateException("the response has been released");
        }
    }

    @Override
    public void setStatus(int status) {
        if (state == State.STREAMING && status >= SC_BAD_REQUEST) {
            scope.noteFailure("the service set the status " + status + " after its response had been released");
        }
        if (state != State.REPLACED && ending == null) {
            super.setStatus(status);
            WatchedResponse.noteStatus(status);
        }
    }

    @Override
    public void sendError(int status) throws IOException {
        endWith(status, true, () -> super.sendError(status));
    }

    @Override
    public void sendError(int status, String message) throws IOException {
        endWith(status, true, () -> super.sendError(status, message));
    }

    @Override
    public void sendRedirect(String location) throws IOException {
        endWith(SC_FOUND, true, () -> super.sendRedirect(location));
    }

    @Override
    public void sendRedirect(String location, int status) throws IOException {
        endWith(status, true, () -> super.sendRedirect(location, status));
    }

    @Override
    public void sendRedirect(String location, boolean clearBuffer) throws IOException {
        endWith(SC_FOUND, clearBuffer, () -> super.sendRedirect(location, clearBuffer));
    }

    @Override
    public void sendRedirect(String location, int status, boolean clearBuffer) throws IOException {
        endWith(status, clearBuffer, () -> super.sendRedirect(location, status, clearBuffer));
    }

    private void endWith(int status, boolean clearsBody, Action<IOException> call) throws IOException {
        lock.lock();
        try {
            requireUnreleased();
            if (ending != null) {
                throw new IllegalStateException("the response has been committed");
            }
            if (state == State.ENDED) {
                call.run();
                return;
            }
            if (clearsBody) {
                body.clear();
            }
            setStatus(status);
            noteProduced();
            ending = call;
            // The container may have to complete the request for its error page, and takes no header after this call.
            if (status >= SC_BAD_REQUEST && isAsync.getAsBoolean()) {
                release(State.ENDED);
            }
        } finally {
            lock.unlock();
        }
    }
}
