package accede.spring;

import java.lang.annotation.Annotation;
import java.lang.reflect.InvocationHandler;
import java.lang.reflect.Modifier;
import java.lang.reflect.Proxy;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.Pointcut;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.support.ComposablePointcut;
import org.springframework.aop.support.annotation.AnnotationMatchingPointcut;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Helps to intercept other libraries' objects. */
final class Proxies {
    private Proxies() {
    }

    /** Returns a proxy that keeps the target's class where it can, so that it can still be injected by that class. */
    static Object intercepting(Object target, MethodInterceptor interceptor) {
        var factory = new ProxyFactory(target);
        factory.setProxyTargetClass(canSubclass(target.getClass()));
        factory.addAdvice(interceptor);
        return factory.getProxy();
    }

    static boolean canSubclass(Class<?> type) {
        return !Modifier.isFinal(type.getModifiers()) && !Proxy.isProxyClass(type) && !ClassUtils.isLambdaClass(type);
    }

    /** Copies an object's fields into an instance of a subclass, except those that the JDK hides. */
    static void copyFields(Object original, Object copy) {
        ReflectionUtils.doWithFields(original.getClass(), field -> field.set(copy, field.get(original)),
                field -> !Modifier.isStatic(field.getModifiers()) && field.trySetAccessible());
    }

    /** Implements an interface that is known only by its name. The handler gets all methods but those of Object. */
    static Object implementing(Class<?> type, InvocationHandler handler) {
        return Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (proxy, method, arguments) -> {
            if (method.isDefault()) {
                return InvocationHandler.invokeDefault(proxy, method, arguments);
            }
            if (method.getDeclaringClass() != Object.class) {
                return handler.invoke(proxy, method, arguments);
            }
            return method.getName().equals("equals") ? proxy == arguments[0] : method.invoke(handler, arguments);
        });
    }

    /** Matches the methods that have this annotation, or whose class has it. */
    static Pointcut annotatedWith(Class<? extends Annotation> annotation) {
        return new ComposablePointcut(new AnnotationMatchingPointcut(annotation, true))
                .union(new AnnotationMatchingPointcut(null, annotation, true));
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
