package accede;

import io.grpc.Context;
import io.grpc.Metadata;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import io.grpc.Status;
import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicReference;

/**
 * Runs each gRPC call in the transaction that its metadata name, or in none. Under an XID it holds the status until the
 * handler has returned, and replaces OK by ABORTED if the call's work is not all in the transaction. A repeat of a call
 * that may have written gets ABORTED, and does not reach the handler.
 */
public final class XidServerInterceptor implements ServerInterceptor {
    private static final System.Logger LOG = System.getLogger(XidServerInterceptor.class.getName());
    private static final Executor WORKERS =
            Executors.newCachedThreadPool(task -> OutcomePoller.daemon(task, "accede-grpc"));

    private final Admission admission;

    /** Creates an interceptor that also accepts calls without an XID. */
    public XidServerInterceptor() {
        this(new Admission(false));
    }

    private XidServerInterceptor(Admission admission) {
        this.admission = admission;
    }

    /** Returns an interceptor that refuses a call without an XID, unless its method declares no side effects. */
    public static XidServerInterceptor strict() {
        return new XidServerInterceptor(new Admission(true));
    }

    /** Returns a copy that runs a call without an XID as in {@link XidContext#local(Work)}. */
    public XidServerInterceptor localByDefault() {
        return localByDefault(true);
    }

    /** Returns a copy with that option on or off. It is on by default. Off, such a call is unmarked. */
    public XidServerInterceptor localByDefault(boolean isOn) {
        return new XidServerInterceptor(admission.localByDefault(isOn));
    }

    /** Returns a copy that asks this client for outcomes and rollbacks, instead of the environment's. */
    public XidServerInterceptor client(Accede accede) {
        return new XidServerInterceptor(admission.with(Objects.requireNonNull(accede)));
    }

    @Override
    public <Q, R> ServerCall.Listener<Q> interceptCall(
            ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
        BufferedCall<?, ?> outer = call.getAttributes().get(BufferedCall.WITH_PERMIT);
        if (outer != null) {
            // With a scope of its own, the call's writes would be hidden from the interceptor that has the permit.
            return new Listener<Q>(outer::runPart, outer::runPart).start(() -> next.startCall(call, headers));
        }
        if (LateWork.isOnEventLoop() && Admission.mustAsk(name -> values(headers, name))) {
            Executor workers = offEventLoop(call);
            return new Listener<Q>(workers, workers).start(() -> interceptCall(call, headers, next));
        }
        Scope scope;
        try {
            scope = admission.admit(name -> values(headers, name), call.getMethodDescriptor().isSafe(), false);
        } catch (IllegalArgumentException refused) {
            Status status = refused instanceof Proofs.Unchecked ? Status.ABORTED : Status.INVALID_ARGUMENT;
            boolean hasLostXid = Headers.hasLostXid(name -> values(headers, name));
            call.close(status.withDescription(refused.getMessage()),
                    hasLostXid ? WatchedCall.marked(new Metadata()) : new Metadata());
            return new ServerCall.Listener<>() { };
        }
        if (scope.xid == null) {
            var watched = new WatchedCall<>(scope, call);
            return startWithoutXid(scope, watched::runPart, () -> next.startCall(watched, headers));
        }
        var buffered = new BufferedCall<>(scope, call);
        Metadata onward = scope.callId == null ? headers
                : BufferedCall.with(headers, StrictCall.ID_HEADER, Headers.onwardCallId(scope.callId));
        Executor threads = scope.callId != null && LateWork.isOnEventLoop() ? offEventLoop(call) : Runnable::run;
        return new Listener<Q>(part -> threads.execute(() -> buffered.runPart(part)),
                last -> threads.execute(() -> buffered.runLastPart(last)))
                .start(() -> buffered.takePermit() ? next.startCall(buffered, onward)
                        : new ServerCall.Listener<>() { });
    }

    private static <Q> Listener<Q> startWithoutXid(
            Scope scope, Executor inScope, Work<ServerCall.Listener<Q>, RuntimeException> create) {
        try {
            return new Listener<Q>(inScope, last -> {
                try {
                    inScope.execute(last);
                } finally {
                    scope.endRequest();
                }
            }).start(create);
        } catch (Throwable failure) {
            // No callback follows.
            scope.endRequest();
            throw failure;
        }
    }

    /** Runs the callbacks of one call in their order on other threads, because the first waits for the coordinator. */
    private static Executor offEventLoop(ServerCall<?, ?> call) {
        Executor workers = Context.current().fixedContextExecutor(WORKERS);
        var latest = new AtomicReference<CompletableFuture<?>>(CompletableFuture.completedFuture(null));
        return callback -> latest.set(latest.get().whenCompleteAsync((none, earlier) -> {
            try {
                callback.run();
            } catch (Throwable error) {
                // As gRPC does on its own threads.
                LOG.log(Level.ERROR, call.getMethodDescriptor().getFullMethodName() + " failed", error);
                call.close(Status.UNKNOWN, new Metadata());
            }
        }, workers));
    }

    static List<String> values(Metadata headers, String name) {
        var values = new ArrayList<String>();
        Objects.requireNonNullElse(headers.getAll(XidClientInterceptor.key(name)), List.<String>of())
                .forEach(values::add);
        return values;
    }

    /** Runs each callback in the call's scope, since gRPC may give each another thread. */
    private static final class Listener<Q> extends ServerCall.Listener<Q> {
        private final Executor inScope;
        private final Executor atEnd;
        /** A callback must read this only when it runs, which may be after it was passed to another thread. */
        private ServerCall.Listener<Q> handler = new ServerCall.Listener<>() { };

        Listener(Executor inScope, Executor atEnd) {
            this.inScope = inScope;
            this.atEnd = atEnd;
        }

        Listener<Q> start(Work<ServerCall.Listener<Q>, RuntimeException> create) {
            inScope.execute(() -> handler = create.run());
            return this;
        }

        @Override
        public void onMessage(Q message) {
            inScope.execute(() -> handler.onMessage(message));
        }

        @Override
        public void onHalfClose() {
            inScope.execute(() -> handler.onHalfClose());
        }

        @Override
        public void onReady() {
            inScope.execute(() -> handler.onReady());
        }

        @Override
        public void onCancel() {
            atEnd.execute(() -> handler.onCancel());
        }

        @Override
        public void onComplete() {
            atEnd.execute(() -> handler.onComplete());
        }
    }
}
