package accede.spring;

import accede.StrictCall;
import accede.XidContext;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Function;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.cloud.client.circuitbreaker.CircuitBreaker;
import org.springframework.cloud.client.circuitbreaker.CircuitBreakerFactory;

/**
 * Hooks Spring Cloud's circuit breakers, including those of Feign clients. The scope reaches the breaker's thread, and
 * a fallback makes the transaction roll back, because it replaces work that was not done.
 */
final class CircuitBreakers implements BeanPostProcessor {
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        return bean instanceof CircuitBreakerFactory<?, ?> ? Proxies.intercepting(bean, CircuitBreakers::create) : bean;
    }

    private static Object create(MethodInvocation call) throws Throwable {
        Object result = call.proceed();
        return call.getMethod().getName().equals("create") && result instanceof CircuitBreaker breaker
                ? new Strict("through the circuit breaker " + call.getArguments()[0], breaker) : result;
    }

    private record Strict(String name, CircuitBreaker breaker) implements CircuitBreaker {
        /** A fallback that throws hides nothing. Spring Cloud gives one to each HTTP interface that has none. */
        @Override
        public <T> T run(Supplier<T> work, Function<Throwable, T> fallback) {
            var call = StrictCall.begin(name);
            return watch(call, work, carried -> breaker.run(carried, error -> {
                T substitute = fallback.apply(error);
                call.failed(error.getClass().getName() + ", and its fallback ran");
                return substitute;
            }));
        }

        @Override
        public <T> T run(Supplier<T> work) {
            return watch(StrictCall.begin(name), work, breaker::run);
        }

        /** If the work itself throws, its own client has judged that, and may allow the status. */
        private static <T> T watch(StrictCall call, Supplier<T> work, Function<Supplier<T>, T> guard) {
            var hasEnded = new AtomicBoolean();
            try {
                T result = guard.apply(carried(() -> {
                    try {
                        return work.get();
                    } finally {
                        hasEnded.set(true);
                    }
                }));
                call.succeeded();
                return result;
            } catch (RuntimeException | Error error) {
                if (hasEnded.get()) {
                    call.succeeded();
                } else {
                    call.failed(error.getCause() != null ? error.getCause() : error);
                }
                throw error;
            }
        }

        private static <T> Supplier<T> carried(Supplier<T> work) {
            XidContext.Snapshot context = XidContext.capture();
            return () -> {
                XidContext.Snapshot own = context.install();
                try {
                    return work.get();
                } finally {
                    own.install();
                }
            };
        }
    }
}
