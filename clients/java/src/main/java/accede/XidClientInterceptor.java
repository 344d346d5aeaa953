package accede;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.Status.Code;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.BiFunction;
import java.util.function.Consumer;
import java.util.function.UnaryOperator;

/** Adds the XID of the calling thread to each gRPC call. */
public final class XidClientInterceptor implements ClientInterceptor {
    /** The error codes that do not roll back, or null if this interceptor is not strict. */
    private final Set<Code> allowed;

    /** Creates an interceptor that is {@link #strict}. */
    public XidClientInterceptor() {
        this(Set.of());
    }

    /** Creates an interceptor that is {@link #strict}, and allows these codes. */
    public XidClientInterceptor(Code... allowed) {
        this(Set.copyOf(List.of(allowed)));
    }

    private XidClientInterceptor(Set<Code> allowed) {
        this.allowed = allowed;
    }

    /** Returns an interceptor that leaves failures to the caller, unless the called service is rollback-only. */
    public static XidClientInterceptor lenient() {
        OptOuts.note("XidClientInterceptor.lenient");
        return new XidClientInterceptor((Set<Code>) null);
    }

    /** Returns an interceptor that makes the transaction roll back after any status but OK and the allowed ones. */
    public static XidClientInterceptor strict(Code... allowed) {
        return new XidClientInterceptor(allowed);
    }

    static Metadata.Key<String> key(String name) {
        return Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER);
    }

    @Override
    public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
        Scope scope = XidContext.awaitScope();
        ClientCall<Q, R> call = next.newCall(method, options);
        if (allowed != null) {
            Headers.refuseLateCall(scope, method.isSafe());
        }
        Effects.note(scope);
        boolean addsNothing = scope.xid == null && (allowed == null || scope.isLocal());
        return addsNothing ? call : new SimpleForwardingClientCall<>(call) {
            @Override
            public void start(Listener<R> listener, Metadata headers) {
                String presentId = headers.get(key(StrictCall.ID_HEADER));
                Map<String, String> own = allowed == null ? Headers.writeCall(scope, presentId)
                        : Headers.writeStrict(scope, presentId);
                if (scope.xid != null) {
                    Headers.NAMES.forEach(name -> headers.discardAll(key(name)));
                }
                own.forEach((name, value) -> headers.put(key(name), value));
                if (allowed == null) {
                    super.start(heedingHeaders(scope, method, listener), headers);
                    return;
                }
                var strict = new StrictCall(scope, method.getFullMethodName(), method.isSafe());
                // Only a call that may write needs its id echoed.
                strict.sending(method.isSafe() ? Map.of() : own);
                try {
                    super.start(ending(strict, method.isSafe(), listener), headers);
                } catch (RuntimeException error) {
                    strict.failed(error);
                    throw error;
                }
            }
        };
    }

    private static <R> ClientCall.Listener<R> heedingHeaders(
            Scope scope, MethodDescriptor<?, R> method, ClientCall.Listener<R> listener) {
        Consumer<Boolean> noteResponse = scope.noteCall(method.isSafe());
        return closing(listener, (status, headers) -> {
            noteResponse.accept(Headers.mayHaveWritten(method.isSafe(), headers.apply(Headers.WRITTEN)));
            scope.noteMarks(headers);
            if (!headers.apply(StrictCall.ROLLBACK_ONLY_HEADER).isEmpty()) {
                StrictCall.fail(scope, method.getFullMethodName(), "status " + status.getCode());
            }
            return status;
        });
    }

    private <R> ClientCall.Listener<R> ending(StrictCall call, boolean isSafeMethod, ClientCall.Listener<R> listener) {
        return closing(listener, (received, headers) -> {
            call.noteReport(isSafeMethod, !received.isOk(), headers);
            String refusal = received.isOk() ? call.confirm(headers) : null;
            Status status = refusal == null ? received : Status.ABORTED.withDescription(refusal);
            boolean isRollbackOnly = !headers.apply(StrictCall.ROLLBACK_ONLY_HEADER).isEmpty();
            if (!isRollbackOnly && (status.isOk() || allowed.contains(status.getCode()))) {
                call.succeeded();
            } else {
                call.failed("status " + status.getCode());
            }
            return status;
        });
    }

    /** Lets a function decide the status. It sees headers and trailers as one, because services use either. */
    private static <R> ClientCall.Listener<R> closing(
            ClientCall.Listener<R> listener, BiFunction<Status, UnaryOperator<String>, Status> decide) {
        var received = new Metadata();
        UnaryOperator<String> values = name -> String.join(",", XidServerInterceptor.values(received, name));
        return new SimpleForwardingClientCallListener<>(listener) {
            @Override
            public void onHeaders(Metadata headers) {
                received.merge(headers);
                super.onHeaders(headers);
            }

            @Override
            public void onClose(Status status, Metadata trailers) {
                received.merge(trailers);
                super.onClose(decide.apply(status, values), trailers);
            }
        };
    }
}
