package accede.spring;

import accede.StrictCall;
import accede.XidContext;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Collectors;
import org.springframework.web.reactive.function.client.ClientRequest;
import org.springframework.web.reactive.function.client.ClientResponse;
import org.springframework.web.reactive.function.client.ExchangeFilterFunction;
import org.springframework.web.reactive.function.client.ExchangeFunction;
import org.springframework.web.reactive.function.client.WebClient;
import reactor.core.publisher.Mono;

/**
 * Makes a {@code WebClient} send the XID, and roll the transaction back after a failed call. A call has the context of
 * the thread that subscribes to it, or else that of the thread that has built its request.
 */
final class StrictExchangeFilter implements ExchangeFilterFunction {
    private static final String BUILT_IN = StrictExchangeFilter.class.getName();

    private final Set<Integer> allowed;

    StrictExchangeFilter(int... allowed) {
        this.allowed = Arrays.stream(allowed).boxed().collect(Collectors.toUnmodifiableSet());
    }

    static void noteContext(WebClient.RequestHeadersSpec<?> request) {
        request.attribute(BUILT_IN, XidContext.capture());
    }

    @Override
    public Mono<ClientResponse> filter(ClientRequest request, ExchangeFunction next) {
        return Mono.defer(() -> {
            XidContext.Snapshot context = XidContext.capture();
            if (context.isEmpty() && request.attributes().get(BUILT_IN) instanceof XidContext.Snapshot built) {
                context = built;
            }
            return exchangeIn(context, request, next);
        });
    }

    private Mono<ClientResponse> exchangeIn(XidContext.Snapshot context, ClientRequest request, ExchangeFunction next) {
        XidContext.Snapshot outer = context.install();
        try {
            CompletableFuture<Void> ready = StrictCall.whenReady();
            return ready.isDone() ? exchange(request, next)
                    : Mono.fromFuture(ready).then(Mono.defer(() -> exchangeIn(context, request, next)));
        } finally {
            outer.install();
        }
    }

    private Mono<ClientResponse> exchange(ClientRequest request, ExchangeFunction next) {
        var own = new HashMap<String, String>();
        ClientRequest sent = ClientRequest.from(request)
                .headers(headers -> own.putAll(StrictInterceptor.addXid(request.method().name(), headers))).build();
        if (!StrictCall.isNeeded()) {
            return next.exchange(sent);
        }
        var call = StrictCall.begin(request.method().name(), request.url());
        call.sending(own);
        var hasResponded = new AtomicBoolean();
        return Mono.defer(() -> next.exchange(sent))
                .flatMap(response -> {
                    hasResponded.set(true);
                    try {
                        call.check(request.method().name(), response.statusCode().value(),
                                name -> String.join(",", response.headers().header(name)));
                    } catch (IllegalStateException refused) {
                        return response.releaseBody().then(Mono.<ClientResponse>error(refused));
                    }
                    call.responded(response.statusCode().value(), allowed,
                            !response.headers().header(StrictCall.ROLLBACK_ONLY_HEADER).isEmpty());
                    return Mono.just(response.mutate()
                            .body(body -> body.doOnError(call::failed).doOnComplete(call::bodyEnded)).build());
                })
                .doOnError(call::failed)
                .doOnCancel(() -> {
                    // Operators also cancel a source whose value they have taken.
                    if (!hasResponded.get()) {
                        call.failed("a cancellation");
                    }
                });
    }
}
