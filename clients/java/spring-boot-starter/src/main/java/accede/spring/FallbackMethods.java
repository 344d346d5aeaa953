package accede.spring;

import accede.XidContext;
import io.github.resilience4j.core.functions.CheckedSupplier;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.atomic.AtomicReference;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.beans.factory.config.BeanPostProcessor;

/**
 * Rolls the transaction back when a {@code fallbackMethod} of Resilience4j's annotations hides a failure. No strict
 * client would notice a call that a rate limiter or a bulkhead has refused, or the method's own exception.
 */
final class FallbackMethods implements BeanPostProcessor {
    /** All the annotations apply their fallbacks through this bean. Its package depends on Spring's version. */
    private static boolean appliesFallbacks(Object bean) {
        String type = bean.getClass().getName();
        return type.startsWith("io.github.resilience4j.") && type.endsWith(".FallbackDecorators");
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        return appliesFallbacks(bean) ? Proxies.intercepting(bean, FallbackMethods::decorate) : bean;
    }

    private static Object decorate(MethodInvocation call) throws Throwable {
        if (!call.getMethod().getName().equals("decorate") || XidContext.current().isEmpty()
                || !(call.getArguments()[1] instanceof CheckedSupplier<?> method)) {
            return call.proceed();
        }
        var failure = new AtomicReference<Throwable>();
        call.getArguments()[1] = recording(method, failure);
        var withFallback = (CheckedSupplier<?>) call.proceed();
        XidContext.Snapshot context = XidContext.capture();
        return (CheckedSupplier<Object>) () -> {
            Object result = withFallback.get();
            if (result instanceof CompletionStage<?> stage) {
                return stage.thenApply(value -> checked(value, failure.get(), context));
            }
            return checked(result, failure.get(), context);
        };
    }

    private static CheckedSupplier<Object> recording(CheckedSupplier<?> method, AtomicReference<Throwable> failure) {
        return () -> {
            try {
                Object result = method.get();
                if (!(result instanceof CompletionStage<?> stage)) {
                    return result;
                }
                // Not a stage of its own, which would wrap the error that selects the fallback.
                var recorded = new CompletableFuture<Object>();
                stage.whenComplete((value, error) -> {
                    failure.set(error);
                    if (error == null) {
                        recorded.complete(value);
                    } else {
                        recorded.completeExceptionally(error);
                    }
                });
                return recorded;
            } catch (Throwable error) {
                failure.set(error);
                throw error;
            }
        };
    }

    /** A result despite a failure is the fallback's. A stage may get it in any thread. */
    private static Object checked(Object result, Throwable failure, XidContext.Snapshot context) {
        if (failure != null) {
            XidContext.Snapshot own = context.install();
            try {
                // Late work may have become ordinary during the call.
                if (XidContext.current().isPresent()) {
                    XidContext.rollBackOnly("a fallback method ran after " + failure.getClass().getName());
                }
            } finally {
                own.install();
            }
        }
        return result;
    }
}
