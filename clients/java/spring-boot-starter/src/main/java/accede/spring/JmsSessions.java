package accede.spring;

import accede.XidContext;
import java.lang.reflect.Method;
import java.util.Set;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.scope.ScopedObject;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/**
 * Refuses the commit of a transacted JMS session under an XID, which would send its messages before the decision.
 *
 * <p>Only a connection that Spring's template or transaction manager opens under an XID is wrapped. Pools and
 * applications may cast theirs, and a session that is older than the global transaction also commits after it.
 */
final class JmsSessions implements BeanPostProcessor {
    static final String FACTORY = "jakarta.jms.ConnectionFactory";

    private static final String CONNECT = "createConnection";
    private static final Set<String> CALLERS = Set.of("org.springframework.jms.support.JmsAccessor",
            "org.springframework.jms.connection.JmsTransactionManager");
    private static final String REFUSAL = "a transacted JMS session would send its messages before the global"
            + " transaction commits; send them in XidContext.afterCommit, publish them with Messages.publish, or send"
            + " them in XidContext.local if they must survive a rollback";

    private final Class<?> factoryType = ClassUtils.resolveClassName(FACTORY, null);

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        // Without its class, the bean could no longer be injected by that class.
        if (!factoryType.isInstance(bean) || bean instanceof ScopedObject
                || !Proxies.canSubclass(bean.getClass())) {
            return bean;
        }
        Object proxy = Proxies.intercepting(bean, JmsSessions::onFactory);
        // For its final methods. A bean that is a proxy already has no fields to give.
        if (proxy.getClass().getSuperclass() == bean.getClass()) {
            Proxies.copyFields(bean, proxy);
        }
        return proxy;
    }

    private static Object onFactory(MethodInvocation call) throws Throwable {
        Object result = call.proceed();
        return call.getMethod().getName().equals(CONNECT) && XidContext.current().isPresent() && isCalledBySpring()
                ? wrap(result, JmsSessions::onConnection) : result;
    }

    private static boolean isCalledBySpring() {
        return StackWalker.getInstance().walk(frames -> frames
                .dropWhile(frame -> !frame.getMethodName().equals(CONNECT)).skip(1).limit(1)
                .anyMatch(frame -> CALLERS.contains(frame.getClassName())));
    }

    private static Object onConnection(MethodInvocation call) throws Throwable {
        Object result = call.proceed();
        boolean isTransacted = call.getMethod().getName().equals("createSession")
                && Stream.of(call.getArguments()).anyMatch(Boolean.TRUE::equals);
        return isTransacted ? wrap(result, new Session(call.getMethod().getReturnType())) : result;
    }

    private static Object wrap(Object target, MethodInterceptor interceptor) {
        var factory = new ProxyFactory(target);
        factory.addAdvice(interceptor);
        return factory.getProxy();
    }

    /** Watches one transacted session. */
    private static final class Session implements MethodInterceptor {
        private final Method rollback;
        private boolean hasSent;

        Session(Class<?> type) {
            rollback = ClassUtils.getMethod(type, "rollback");
        }

        @Override
        public Object invoke(MethodInvocation call) throws Throwable {
            String name = call.getMethod().getName();
            hasSent |= name.equals("createProducer") && XidContext.current().isPresent();
            if (name.equals("commit") && hasSent && XidContext.current().isPresent()) {
                XidContext.rollBackOnly(REFUSAL);
                ReflectionUtils.invokeMethod(rollback, call.getThis());
                throw new IllegalStateException(REFUSAL);
            }
            return call.proceed();
        }
    }
}
