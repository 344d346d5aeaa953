package accede.spring;

import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.util.ClassUtils;

/** Helps to intercept other libraries' objects. */
final class Proxies {
    private Proxies() {
    }

    /** Returns a proxy that keeps the target's class where it can, so that it can still be injected by that class. */
    static Object intercepting(Object target, MethodInterceptor interceptor) {
        Class<?> type = target.getClass();
        var factory = new ProxyFactory(target);
        factory.setProxyTargetClass(
                !Modifier.isFinal(type.getModifiers()) && !Proxy.isProxyClass(type) && !ClassUtils.isLambdaClass(type));
        factory.addAdvice(interceptor);
        return factory.getProxy();
    }

    /** Proceeds inside a lambda that cannot declare {@link Throwable}. Whatever is thrown passes unchanged. */
    static Object proceed(MethodInvocation invocation) {
        try {
            return invocation.proceed();
        } catch (Throwable failure) {
            throw Proxies.<RuntimeException>unchecked(failure);
        }
    }

    @SuppressWarnings("unchecked")
    private static <E extends Throwable> E unchecked(Throwable failure) throws E {
        throw (E) failure;
    }
}
