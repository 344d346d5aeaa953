package accede;

import io.grpc.Attributes;
import io.grpc.ForwardingServerCall.SimpleForwardingServerCall;
import io.grpc.Metadata;
import io.grpc.ServerCall;
import io.grpc.Status;
import io.grpc.Status.Code;
import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.List;

/**
 * A gRPC call under an XID. Its status, and the only message of a unary response, wait until no callback of the
 * handler is running. A stream's messages are not buffered, because its status carries the verdict.
 */
final class BufferedCall<Q, R> extends SimpleForwardingServerCall<Q, R> {
    private static final System.Logger LOG = System.getLogger(XidServerInterceptor.class.getName());

    /** Shows a second interceptor the call that has asked for the permit. */
    static final Attributes.Key<BufferedCall<?, ?>> WITH_PERMIT = Attributes.Key.create(BufferedCall.class.getName());

    private final Scope scope;
    private final CallPermit permit;
    private final RequestFailure failure;
    private final List<R> messages = new ArrayList<>();
    private int runningParts;
    /** Null until the handler has closed the call. */
    private Status status;
    private Metadata trailers;
    private boolean hasEnded;
    private volatile boolean hasThrown;
    private volatile boolean hasSentHeaders;

    BufferedCall(Scope scope, ServerCall<Q, R> call) {
        super(call);
        this.scope = scope;
        var method = call.getMethodDescriptor();
        failure = new RequestFailure(scope, method.getFullMethodName(), method.isSafe());
        permit = new CallPermit(scope, "POST /" + method.getFullMethodName(), method.isSafe());
    }

    @Override
    public Attributes getAttributes() {
        Attributes own = super.getAttributes();
        return scope.callId == null ? own : own.toBuilder().set(WITH_PERMIT, this).build();
    }

    /** Returns whether the handler may run. Otherwise the call has been closed, as any that is rollback-only. */
    boolean takePermit() {
        boolean mayRun = permit.mayRun();
        if (!mayRun) {
            close(Status.OK, new Metadata());
        }
        return mayRun;
    }

    @Override
    public void sendHeaders(Metadata headers) {
        hasSentHeaders = true;
        Metadata own = confirming(headers);
        // The handler may have forwarded another service's. This one's is known only at the end.
        own.discardAll(XidClientInterceptor.key(Headers.WRITTEN));
        super.sendHeaders(own);
    }

    @Override
    public void sendMessage(R message) {
        if (!getMethodDescriptor().getType().serverSendsOneMessage()) {
            super.sendMessage(message);
            return;
        }
        scope.work().forEach(PendingWork::responseProduced);
        synchronized (this) {
            messages.add(message);
        }
    }

    @Override
    public void close(Status result, Metadata metadata) {
        WatchedCall.noteStatus(result);
        scope.work().forEach(PendingWork::responseProduced);
        synchronized (this) {
            if (status != null) {
                // As from an error handler, after a commit that followed onCompleted has failed.
                if (!result.isOk()) {
                    scope.noteFailure("the service failed with " + result.getCode() + " after it had responded");
                }
                return;
            }
            status = result;
            trailers = metadata;
        }
        endIfDone();
    }

    void runPart(Runnable part) {
        synchronized (this) {
            runningParts++;
        }
        Scope outer = XidContext.swap(scope);
        try {
            part.run();
        } catch (Throwable error) {
            hasThrown = true;
            noticeLeaving(Status.fromThrowable(error));
            scope.noteFailure(Admission.failedAfterResponse(error));
            if (!finishAfter("failed")) {
                close(Status.UNKNOWN, new Metadata());
            }
            if (!isHoldingStatus()) {
                throw error;
            }
            LOG.log(Level.ERROR, "a call in transaction " + scope.xid + " failed", error);
        } finally {
            XidContext.swap(outer);
            synchronized (this) {
                runningParts--;
            }
        }
        endIfDone();
    }

    private synchronized boolean isHoldingStatus() {
        return status != null && !hasEnded;
    }

    void runLastPart(Runnable part) {
        try {
            // The client or an outer interceptor may have closed the call.
            finishScope();
            runPart(part);
        } finally {
            scope.endRequest();
            releasePermit();
        }
    }

    /** A handler that was cancelled and has given no status may still run in a thread of its own. */
    private synchronized void releasePermit() {
        if (hasEnded || hasThrown) {
            permit.release();
        }
    }

    /** For a call that has ended without a status from the handler. */
    private void finishScope() {
        if (!scope.isFinished()) {
            noticeLeaving(Status.CANCELLED);
            scope.noteFailure("the call ended before the service was done with it");
            finishAfter("was cancelled");
        }
    }

    private void noticeLeaving(Status cause) {
        boolean isStreaming = hasSentHeaders && !getMethodDescriptor().getType().serverSendsOneMessage();
        if (isStreaming && cause.getCode() == Code.CANCELLED && isCancelled()) {
            failure.noteStreamLeft();
        }
    }

    /** Returns whether the caller may see the failure. */
    private boolean finishAfter(String what) {
        if (scope.isFinished()) {
            return true;
        }
        scope.finishRequest(false);
        return failure.report(what);
    }

    private void endIfDone() {
        synchronized (this) {
            if (!isHoldingStatus() || runningParts > 0) {
                return;
            }
            hasEnded = true;
        }
        // Outer interceptors may use the database while they close the call, for which the caller waits.
        Scope outerExempt = LateWork.swapExempt(scope);
        try {
            end();
        } finally {
            LateWork.swapExempt(outerExempt);
        }
    }

    private void end() {
        noticeLeaving(status);
        scope.endRequest();
        scope.finishRequest(status.isOk());
        boolean stands = permit.mayRespond() && (status.isOk() ? scope.rollBackReason() == null
                : failure.report("responded with " + status.getCode()));
        boolean isHarmless = !status.isOk() && scope.mayBeRepeated();
        String objection = isHarmless ? null : scope.rollBackReason();
        if (!stands) {
            status = Status.ABORTED.withDescription(Admission.objection(scope, objection));
            trailers = new Metadata();
            messages.clear();
        }
        if (status.isOk() && !hasSentHeaders) {
            sendHeaders(new Metadata());
        }
        messages.forEach(super::sendMessage);
        // An error may consist of trailers alone, and headers would keep its client from retrying.
        Metadata last = hasSentHeaders ? trailers : confirming(trailers);
        last = with(last, Headers.WRITTEN, scope.hasWritten() && !isHarmless ? "1" : "0");
        if (scope.conflicts.isRetryable()) {
            last = with(last, Headers.RETRYABLE, "1");
        }
        super.close(status, objection == null ? last : with(last, StrictCall.ROLLBACK_ONLY_HEADER, "1"));
    }

    private Metadata confirming(Metadata metadata) {
        Metadata joined = with(metadata, Headers.JOINED, scope.xid.toString());
        return scope.callId == null ? joined : with(joined, StrictCall.ID_HEADER, scope.callId);
    }

    /** Returns a copy, because a handler may reuse its metadata. */
    static Metadata with(Metadata metadata, String name, String value) {
        var copy = new Metadata();
        copy.merge(metadata);
        copy.discardAll(XidClientInterceptor.key(name));
        copy.put(XidClientInterceptor.key(name), value);
        return copy;
    }
}
