package accede;

import io.grpc.ForwardingServerCall.SimpleForwardingServerCall;
import io.grpc.Metadata;
import io.grpc.ServerCall;
import io.grpc.Status;

/**
 * A gRPC call without an XID. It tells a transaction of an error status that its own code sets, and carries the mark of
 * a {@link LostRequest}.
 */
final class WatchedCall<Q, R> extends SimpleForwardingServerCall<Q, R> {
    private final Scope scope;
    private volatile boolean hasResponded;

    WatchedCall(Scope scope, ServerCall<Q, R> call) {
        super(call);
        this.scope = scope;
    }

    static void noteStatus(Status status) {
        XidContext.ownScope().noteErrorResponse(status.isOk() ? null : "the status " + status.getCode());
    }

    static Metadata marked(Metadata metadata) {
        return BufferedCall.with(metadata, StrictCall.ROLLBACK_ONLY_HEADER, "1");
    }

    private boolean wasRefused() {
        return scope.lostRequest().filter(LostRequest::wasRefused).isPresent();
    }

    @Override
    public void sendHeaders(Metadata headers) {
        hasResponded = true;
        super.sendHeaders(headers);
    }

    @Override
    public void close(Status status, Metadata trailers) {
        hasResponded = true;
        noteStatus(status);
        super.close(status, wasRefused() ? marked(trailers) : trailers);
    }

    void runPart(Runnable part) {
        Scope outer = XidContext.swap(scope);
        try {
            part.run();
        } catch (Throwable failure) {
            // gRPC or an outer interceptor chooses the status, whose trailers do not pass this wrapper.
            if (wasRefused() && !hasResponded) {
                sendHeaders(marked(new Metadata()));
            }
            throw failure;
        } finally {
            XidContext.swap(outer);
        }
    }
}
