package accede.spring;

import accede.XidContext;
import io.github.resilience4j.circuitbreaker.CircuitBreaker;
import io.github.resilience4j.circuitbreaker.CircuitBreakerRegistry;
import org.springframework.beans.factory.config.BeanPostProcessor;

/**
 * Rolls the transaction back when a Resilience4j circuit is open, as under {@code @CircuitBreaker}. No call is made
 * then, so no strict client would notice.
 */
final class OpenCircuits implements BeanPostProcessor {
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof CircuitBreakerRegistry registry) {
            registry.getAllCircuitBreakers().forEach(OpenCircuits::watch);
            registry.getEventPublisher()
                    .onEntryAdded(event -> watch(event.getAddedEntry()))
                    .onEntryReplaced(event -> watch(event.getNewEntry()));
        }
        return bean;
    }

    private static void watch(CircuitBreaker breaker) {
        breaker.getEventPublisher().onCallNotPermitted(event -> XidContext.current().ifPresent(
                xid -> XidContext.rollBackOnly("a call was not made, because the circuit " + breaker.getName()
                        + " is open")));
    }
}
