package accede;

import io.grpc.ForwardingServerCall.SimpleForwardingServerCall;
import io.grpc.Metadata;
import io.grpc.ServerCall;
import io.grpc.Status;
import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.List;

/**
 * A gRPC call under an XID. Its status, and the only message of a unary response, wait until no callback of the
 * handler is running. A stream's messages are not held, because its status carries the verdict.
 */
final class HeldCall<Q, R> extends SimpleForwardingServerCall<Q, R> {
    private static final System.Logger LOG = System.getLogger(XidServerInterceptor.class.getName());

    private final Scope scope;
    private final List<R> messages = new ArrayList<>();
    private int runningParts;
    /** Null until the handler has closed the call. */
    private Status status;
    private Metadata trailers;
    private boolean hasEnded;
    private volatile boolean hasSentHeaders;

    HeldCall(Scope scope, ServerCall<Q, R> call) {
        super(call);
        this.scope = scope;
    }

    @Override
    public void sendHeaders(Metadata headers) {
        hasSentHeaders = true;
        super.sendHeaders(confirming(headers));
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
        scope.work().forEach(PendingWork::responseProduced);
        synchronized (this) {
            if (status != null) {
                // As from an error handler, after a commit that followed onCompleted has failed.
                if (!result.isOk()) {
                    scope.rollBackOnly("the service failed with " + result.getCode() + " after it had responded");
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
        } catch (Throwable failure) {
            scope.rollBackOnly(Admission.failedAfterResponse(failure));
            if (!isHoldingStatus()) {
                finishScope();
                throw failure;
            }
            LOG.log(Level.ERROR, "a call in transaction " + scope.xid + " failed after it had responded", failure);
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

    /** For a call that has ended without a status from the handler. */
    void finishScope() {
        if (!scope.isFinished()) {
            scope.rollBackOnly("the call ended before the service was done with it");
            scope.finishRequest();
        }
    }

    private void endIfDone() {
        synchronized (this) {
            if (!isHoldingStatus() || runningParts > 0) {
                return;
            }
            hasEnded = true;
        }
        scope.endRequest();
        String objection = scope.finishRequest().orElse(null);
        if (objection != null && status.isOk()) {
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
        super.close(status, objection == null ? last : with(last, StrictCall.ROLLBACK_ONLY_HEADER, "1"));
    }

    private Metadata confirming(Metadata metadata) {
        return with(metadata, Headers.JOINED, scope.xid.toString());
    }

    /** Returns a copy, because a handler may reuse its metadata. */
    private static Metadata with(Metadata metadata, String name, String value) {
        var copy = new Metadata();
        copy.merge(metadata);
        copy.discardAll(XidClientInterceptor.key(name));
        copy.put(XidClientInterceptor.key(name), value);
        return copy;
    }
}
