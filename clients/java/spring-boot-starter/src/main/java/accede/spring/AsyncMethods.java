package accede.spring;

import accede.XidContext;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.Advisor;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.framework.Advised;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.scheduling.annotation.AsyncAnnotationAdvisor;

/**
 * Carries the caller's scope into {@code @Async} methods. It surrounds Spring's advice instead of decorating an
 * executor, so it works with any executor and leaves the application's own decorator alone.
 */
final class AsyncMethods implements BeanPostProcessor {
    private static final String KEY = AsyncMethods.class.getName();

    private static final MethodInterceptor INSTALL = invocation -> {
        var outer = ((XidContext.Snapshot) ((ProxyMethodInvocation) invocation).getUserAttribute(KEY)).install();
        try {
            return invocation.proceed();
        } finally {
            outer.install();
        }
    };

    private final MethodInterceptor capture;

    AsyncMethods(Phases phases) {
        capture = invocation -> {
            ((ProxyMethodInvocation) invocation).setUserAttribute(KEY, phases.inCallersContext(XidContext::capture));
            return invocation.proceed();
        };
    }

    /** Spring's own post-processor has run by now, because it has an order and this one has none. */
    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (bean instanceof Advised proxy && proxy.indexOf(capture) < 0) {
            Advisor[] advisors = proxy.getAdvisors();
            for (int at = 0; at < advisors.length; at++) {
                if (advisors[at] instanceof AsyncAnnotationAdvisor async) {
                    proxy.addAdvisor(at + 1, new DefaultPointcutAdvisor(async.getPointcut(), INSTALL));
                    proxy.addAdvisor(at, new DefaultPointcutAdvisor(async.getPointcut(), capture));
                    break;
                }
            }
        }
        return bean;
    }
}
