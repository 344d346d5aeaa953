package accede;

import java.net.URI;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.function.UnaryOperator;

/**
 * A call to another service whose failure makes the current transaction roll back. The strict clients are built on
 * it, and so can a hook for any other client. Until it has ended, the call is pending work. Outside a transaction it
 * only passes on a refusal; see {@link #isNeeded}. In a task that has outlived its transaction's code, {@link #headers}
 * and {@code begin} first wait for the decision.
 */
public final class StrictCall {
    /** The response header of a service that must roll back. No status is allowed with it. */
    public static final String ROLLBACK_ONLY_HEADER = "x-accede-rollback-only";
    /**
     * The header with the id of a call, which the called service runs only once and echoes. A hook that sends an XID
     * must remove any such header that {@link #headers} has not returned.
     */
    public static final String ID_HEADER = "x-accede-call";
    /** A service releases a longer body before it is done, and then reports a failure only by breaking that off. */
    public static final int MAX_HELD_BYTES = 1 << 20;

    private final Scope scope;
    private final String name;
    private final PendingWork inFlight = new InFlight();
    private final PendingWork unread = this::describeUnread;
    private final Consumer<Boolean> noteResponse;
    /** Empty for a call without an id, and null until {@link #sending}. */
    private volatile String id;
    private volatile boolean hasFailedAfterWrite;
    private volatile boolean mayBeStreaming;
    private volatile boolean hasBodyEnded;

    StrictCall(Scope scope, String name, boolean isSafeMethod) {
        this.scope = scope;
        this.name = name;
        noteResponse = scope.noteCall(isSafeMethod);
        scope.track(inFlight);
    }

    /**
     * Whether a hook must begin a call and report its response, besides sending the {@link #headers}. It must under an
     * XID, and in a request whose caller may have lost one, so that the caller learns of a write that was refused.
     */
    public static boolean isNeeded() {
        return XidContext.scope().heedsResponses();
    }

    /** Returns a future after which the current context's calls no longer wait, for a client that must not block. */
    public static CompletableFuture<Void> whenReady() {
        return XidContext.ownScope().late.whenReady();
    }

    /**
     * Returns the headers to send. Without a context, they keep the called service from making ordinary writes.
     * Unless the HTTP method is safe, {@link XidContext#retry} no longer repeats the current attempt. Under an XID,
     * the headers have a new id. So get them for each call, above any hidden retries.
     *
     * @throws IllegalStateException if it is too late for the transaction, unless the HTTP method is safe
     */
    public static Map<String, String> headers(String method) {
        return headers(method, null);
    }

    /**
     * Like {@link #headers(String)}, for a request that may already have an {@link #ID_HEADER}. The id of a call that
     * is in flight is kept, so that a second hook on the same client, or a repeated attempt, sends that one.
     */
    public static Map<String, String> headers(String method, String presentId) {
        Scope scope = XidContext.awaitScope();
        boolean isSafe = Headers.SAFE_METHODS.contains(method);
        Headers.refuseLateCall(scope, isSafe);
        if (!isSafe) {
            Effects.note(scope);
        }
        return Headers.writeStrict(scope, presentId);
    }

    /** Begins a call, which the name identifies in the reason for a rollback. */
    public static StrictCall begin(String name) {
        return new StrictCall(XidContext.awaitScope(), name, false);
    }

    /** Begins an HTTP call. */
    public static StrictCall begin(String method, URI url) {
        boolean isSafe = Headers.SAFE_METHODS.contains(method);
        return new StrictCall(XidContext.awaitScope(), name(method, url.toString()), isSafe);
    }

    /** Returns the name of an HTTP call, without the credentials and query of its URL. */
    public static String name(String method, String url) {
        return method + " " + url.replaceFirst("[?#].*", "").replaceFirst("//[^/]*@", "//");
    }

    /**
     * Whether an HTTP request may have written, so that a client must fail the call if it repeats that request.
     *
     * @param headers as for {@link #check}; without a response, it returns null for every name
     */
    public static boolean mayHaveWritten(String method, UnaryOperator<String> headers) {
        return Headers.mayHaveWritten(Headers.SAFE_METHODS.contains(method), headers.apply(Headers.WRITTEN));
    }

    /** Takes the call's {@link #headers}, whose id its response must echo. Without this, any echo passes. */
    public void sending(Map<String, String> headers) {
        id = headers.getOrDefault(ID_HEADER, "");
    }

    static boolean isInFlight(Scope scope, String id) {
        return scope.work().stream().anyMatch(work -> work instanceof InFlight call && call.hasId(id));
    }

    private final class InFlight implements PendingWork {
        boolean hasId(String wanted) {
            return !wanted.isEmpty() && wanted.equals(id);
        }

        @Override
        public String describe() {
            return "the call " + name + " was still in flight; wait for its response";
        }
    }

    private String describeUnread() {
        return !awaitsBody() ? null : "the response to the call " + name + " was not read to its end, so its service"
                + " may still fail; read all of it inside the transaction";
    }

    /**
     * Checks an HTTP response, before the call is ended. If the call may write, its success must confirm the XID and
     * the id, and a body that may be a stream is pending work until {@link #bodyEnded}.
     *
     * @param headers returns the values of a response header, separated by commas, or null
     * @throws IllegalStateException if the response is refused, which makes the transaction roll back
     */
    public void check(String method, int status, UnaryOperator<String> headers) {
        boolean isSafe = Headers.SAFE_METHODS.contains(method);
        noteReport(isSafe, status >= 400, headers);
        // These redirects say that the request was not handled, and often come from outside the middleware.
        if (status >= 400 || status == 307 || status == 308 || isSafe || scope.xid == null) {
            return;
        }
        String refusal = confirm(headers);
        if (refusal != null) {
            throw new IllegalStateException(refusal);
        }
        String length = String.valueOf(headers.apply("content-length"));
        mayBeStreaming = status != 204 && !(length.matches("[0-9]{1,9}") && Integer.parseInt(length) <= MAX_HELD_BYTES);
        if (awaitsBody()) {
            scope.track(unread);
        }
    }

    /** Notes an attempt that got no response. It cannot have written if its method is safe, or it was never sent. */
    public void unanswered(boolean mayHaveWritten) {
        noteResponse.accept(mayHaveWritten);
    }

    /** Takes the headers in which the response says what became of the request. */
    void noteReport(boolean isSafeMethod, boolean isError, UnaryOperator<String> headers) {
        String written = headers.apply(Headers.WRITTEN);
        scope.noteMarks(headers);
        noteResponse.accept(Headers.mayHaveWritten(isSafeMethod, written));
        hasFailedAfterWrite = isError && Headers.includes(written, "1");
    }

    /** Returns what a success under an XID has failed to confirm, or null. */
    private String describeUnconfirmed(UnaryOperator<String> headers) {
        if (!Headers.includes(headers.apply(Headers.JOINED), scope.xid.toString())) {
            return "the call " + name + " succeeded without confirming transaction " + scope.xid + " in "
                    + Headers.JOINED + ", so a rollback may not undo its writes; add the middleware to that service,"
                    + " let gateways pass the x-accede headers, or make the call inside XidContext.local";
        }
        String echo = Objects.requireNonNullElse(headers.apply(ID_HEADER), "");
        boolean isEchoed = id == null ? !echo.isEmpty() : id.isEmpty() || Headers.includes(echo, id);
        return isEchoed ? null : "the call " + name + " succeeded without confirming its id in " + ID_HEADER + ", so it"
                + " may have run twice; upgrade the called service's package, and let gateways pass the x-accede-"
                + " headers";
    }

    /** Takes the headers of a success. Returns why the transaction now rolls back, or null. */
    String confirm(UnaryOperator<String> headers) {
        String refusal = scope.xid == null ? null : describeUnconfirmed(headers);
        if (refusal != null) {
            XidContext.rollBackOnly(scope, refusal);
        }
        return refusal;
    }

    /** Whether {@link #check} has found a body that has yet to be read to its end. */
    public boolean awaitsBody() {
        return mayBeStreaming && !hasBodyEnded;
    }

    /** Notes that all of the response's body has arrived. */
    public void bodyEnded() {
        hasBodyEnded = true;
        scope.untrack(unread);
    }

    /**
     * Ends the call with an HTTP status. From 400 on, that is a failure unless it is allowed.
     *
     * @param isRollbackOnly whether the response has {@link #ROLLBACK_ONLY_HEADER}
     */
    public void responded(int status, Set<Integer> allowed, boolean isRollbackOnly) {
        if (isRollbackOnly || status >= 400 && !allowed.contains(status)) {
            failed("status " + status);
        } else {
            succeeded();
        }
    }

    /** Ends the call. It can still fail afterward, for example while its body is read. */
    public void succeeded() {
        if (hasFailedAfterWrite && scope.xid != null) {
            XidContext.rollBackOnly(scope, "the call " + name + " wrote, and then failed with a status that is"
                    + " allowed, so a commit would keep its write; have that service refuse a request before it"
                    + " writes");
        }
        scope.untrack(inFlight);
    }

    /** Ends the call with an error. Only its class is named, because its message may contain the whole URL. */
    public void failed(Throwable error) {
        failed(error.getClass().getName());
    }

    /** Ends the call with a failure, such as "status 503". */
    public void failed(String failure) {
        fail(scope, name, failure);
        scope.untrack(inFlight);
    }

    static void fail(Scope scope, String name, String failure) {
        if (scope.xid != null) {
            XidContext.rollBackOnly(scope, "the call " + name + " failed with " + failure);
        }
    }
}
