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

/** Adds the XID of the calling thread to each gRPC call. */
public final class XidClientInterceptor implements ClientInterceptor {
    /** The error codes that do not roll back, or null if this interceptor is not strict. */
    private final Set<Code> allowed;

    /** Creates an interceptor that leaves failures to the caller, unless the called service is rollback-only. */
    public XidClientInterceptor() {
        this(null);
    }

    private XidClientInterceptor(Set<Code> allowed) {
        this.allowed = allowed;
    }

    /** Returns an interceptor that makes the transaction roll back after any status but OK and the allowed ones. */
    public static XidClientInterceptor strict(Code... allowed) {
        return new XidClientInterceptor(Set.copyOf(List.of(allowed)));
    }

    static Metadata.Key<String> key(String name) {
        return Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER);
    }

    @Override
    public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
        Scope scope = XidContext.scope();
        ClientCall<Q, R> call = next.newCall(method, options);
        Map<String, String> own = allowed == null ? Headers.write(scope) : Headers.writeStrict(scope, method.isSafe());
        if (allowed != null) {
            Effects.note(scope);
        } else {
            Effects.noteLenientCall(scope);
        }
        return own.isEmpty() ? call : new SimpleForwardingClientCall<>(call) {
            @Override
            public void start(Listener<R> listener, Metadata headers) {
                if (scope.xid != null) {
                    Headers.NAMES.forEach(name -> headers.discardAll(key(name)));
                }
                own.forEach((name, value) -> headers.put(key(name), value));
                if (allowed == null) {
                    super.start(heedingRollbackOnly(scope, method.getFullMethodName(), listener), headers);
                    return;
                }
                var strict = new StrictCall(scope, method.getFullMethodName());
                try {
                    super.start(ending(strict, listener), headers);
                } catch (RuntimeException error) {
                    strict.failed(error);
                    throw error;
                }
            }
        };
    }

    private static <R> ClientCall.Listener<R> heedingRollbackOnly(
            Scope scope, String name, ClientCall.Listener<R> listener) {
        return new SimpleForwardingClientCallListener<>(listener) {
            @Override
            public void onClose(Status status, Metadata trailers) {
                if (trailers.containsKey(key(StrictCall.ROLLBACK_ONLY_HEADER))) {
                    new StrictCall(scope, name).failed("status " + status.getCode());
                }
                super.onClose(status, trailers);
            }
        };
    }

    private <R> ClientCall.Listener<R> ending(StrictCall call, ClientCall.Listener<R> listener) {
        return new SimpleForwardingClientCallListener<>(listener) {
            private String joined;

            @Override
            public void onHeaders(Metadata headers) {
                joined = headers.get(key(Headers.JOINED));
                super.onHeaders(headers);
            }

            @Override
            public void onClose(Status received, Metadata trailers) {
                // A response without messages may have its headers among the trailers.
                String refusal = !received.isOk() ? null
                        : call.confirm(joined != null ? joined : trailers.get(key(Headers.JOINED)));
                Status status = refusal == null ? received : Status.ABORTED.withDescription(refusal);
                boolean isRollbackOnly = trailers.containsKey(key(StrictCall.ROLLBACK_ONLY_HEADER));
                if (!isRollbackOnly && (status.isOk() || allowed.contains(status.getCode()))) {
                    call.succeeded();
                } else {
                    call.failed("status " + status.getCode());
                }
                super.onClose(status, trailers);
            }
        };
    }
}
