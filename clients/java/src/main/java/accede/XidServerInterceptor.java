package accede;

import io.grpc.Metadata;
import io.grpc.ServerCall;
import io.grpc.ServerCallHandler;
import io.grpc.ServerInterceptor;
import io.grpc.Status;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.function.Consumer;

/**
 * Runs each gRPC call in the transaction that its metadata name, or in none. Under an XID it holds the status until the
 * handler has returned, and replaces OK by ABORTED if the call's work is not all in the transaction.
 */
public final class XidServerInterceptor implements ServerInterceptor {
    private final Admission admission;

    /** Creates an interceptor that also accepts calls without an XID. */
    public XidServerInterceptor() {
        this(Admission.ANY);
    }

    private XidServerInterceptor(Admission admission) {
        this.admission = admission;
    }

    /** Returns an interceptor that refuses a call without an XID, unless its method declares no side effects. */
    public static XidServerInterceptor strict() {
        return new XidServerInterceptor(Admission.STRICT);
    }

    /** Returns a copy that runs a call without an XID as in {@link XidContext#local(Work)}. */
    public XidServerInterceptor localByDefault() {
        return new XidServerInterceptor(admission.localByDefault());
    }

    /** Returns a copy that asks this client for outcomes and rollbacks, instead of the environment's. */
    public XidServerInterceptor client(Accede accede) {
        return new XidServerInterceptor(admission.with(Objects.requireNonNull(accede)));
    }

    @Override
    public <Q, R> ServerCall.Listener<Q> interceptCall(
            ServerCall<Q, R> call, Metadata headers, ServerCallHandler<Q, R> next) {
        Scope scope;
        try {
            scope = admission.admit(name -> values(headers, name), call.getMethodDescriptor().isSafe(), false);
        } catch (IllegalArgumentException refused) {
            call.close(Status.INVALID_ARGUMENT.withDescription(refused.getMessage()), new Metadata());
            return new ServerCall.Listener<>() { };
        }
        if (scope.xid == null) {
            var listener = new Listener<Q>(scope, part -> XidContext.in(scope, () -> {
                part.run();
                return null;
            }), () -> { });
            return listener.start(() -> next.startCall(call, headers));
        }
        var held = new HeldCall<>(scope, call);
        return new Listener<Q>(scope, held::runPart, held::finishScope).start(() -> next.startCall(held, headers));
    }

    static List<String> values(Metadata headers, String name) {
        var values = new ArrayList<String>();
        Objects.requireNonNullElse(headers.getAll(XidClientInterceptor.key(name)), List.<String>of())
                .forEach(values::add);
        return values;
    }

    /** Runs each callback in the call's scope, since gRPC may give each another thread. */
    private static final class Listener<Q> extends ServerCall.Listener<Q> {
        private final Scope scope;
        private final Consumer<Runnable> inScope;
        private final Runnable finishScope;
        private ServerCall.Listener<Q> handler = new ServerCall.Listener<>() { };

        Listener(Scope scope, Consumer<Runnable> inScope, Runnable finishScope) {
            this.scope = scope;
            this.inScope = inScope;
            this.finishScope = finishScope;
        }

        Listener<Q> start(Work<ServerCall.Listener<Q>, RuntimeException> create) {
            inScope.accept(() -> handler = create.run());
            return this;
        }

        @Override
        public void onMessage(Q message) {
            inScope.accept(() -> handler.onMessage(message));
        }

        @Override
        public void onHalfClose() {
            inScope.accept(handler::onHalfClose);
        }

        @Override
        public void onReady() {
            inScope.accept(handler::onReady);
        }

        @Override
        public void onCancel() {
            end(handler::onCancel);
        }

        @Override
        public void onComplete() {
            end(handler::onComplete);
        }

        private void end(Runnable lastCallback) {
            try {
                // The client or an outer interceptor may have closed the call.
                finishScope.run();
                inScope.accept(lastCallback);
            } finally {
                scope.endRequest();
            }
        }
    }
}
