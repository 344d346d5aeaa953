package accede.spring;

import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Set;
import java.util.stream.Stream;
import org.springframework.aop.MethodBeforeAdvice;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.support.AopUtils;
import org.springframework.cglib.proxy.Enhancer;
import org.springframework.cglib.proxy.Factory;
import org.springframework.cglib.proxy.MethodInterceptor;
import org.springframework.objenesis.SpringObjenesis;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.support.AbstractPlatformTransactionManager;
import org.springframework.transaction.support.DefaultTransactionStatus;
import org.springframework.util.ReflectionUtils;

/** Hooks the transaction managers of Spring 6.0, which accept no listeners. */
final class ListenerlessManagers {
    private static final Set<String> COMMITS = Set.of("commit", "doCommit");
    private static final Set<String> ROLLBACKS = Set.of("rollback", "doRollback");

    private final TransactionManagers listener;

    ListenerlessManagers(TransactionManagers listener) {
        this.listener = listener;
    }

    /** Returns the manager's replacement, or any other bean unchanged. */
    Object hook(Object bean) {
        if (bean instanceof AbstractPlatformTransactionManager && canOverride(bean.getClass())) {
            return copyIntoSubclass(bean);
        }
        if (bean instanceof AbstractPlatformTransactionManager
                || bean instanceof PlatformTransactionManager && AopUtils.isJdkDynamicProxy(bean)) {
            var factory = new ProxyFactory(bean);
            factory.addAdvice((MethodBeforeAdvice) (method, arguments, target) -> before(method, arguments));
            return factory.getProxy();
        }
        return bean;
    }

    private static boolean canOverride(Class<?> type) {
        return !Modifier.isFinal(type.getModifiers()) && !Factory.class.isAssignableFrom(type)
                && Stream.of(type.getDeclaredConstructors()).anyMatch(each -> !Modifier.isPrivate(each.getModifiers()))
                && Stream.of("doCommit", "doRollback")
                        .map(name -> ReflectionUtils.findMethod(type, name, DefaultTransactionStatus.class))
                        .noneMatch(method -> Modifier.isFinal(method.getModifiers()));
    }

    /**
     * Applications inject a manager by its class, which a proxy of its interfaces would not have. A proxy of its class
     * would break, because {@code commit} and {@code rollback} are final, and would run on the proxy's empty fields.
     */
    private Object copyIntoSubclass(Object manager) {
        var enhancer = new Enhancer();
        enhancer.setSuperclass(manager.getClass());
        enhancer.setCallbackType(MethodInterceptor.class);
        var copy = (Factory) new SpringObjenesis().newInstance((Class<?>) enhancer.createClass());
        Proxies.copyFields(manager, copy);
        copy.setCallback(0, (MethodInterceptor) (self, method, arguments, original) -> {
            before(method, arguments);
            return original.invokeSuper(self, arguments);
        });
        return copy;
    }

    private void before(Method method, Object[] arguments) {
        if (arguments.length == 1 && arguments[0] instanceof DefaultTransactionStatus status) {
            if (COMMITS.contains(method.getName()) && !status.isLocalRollbackOnly()) {
                listener.beforeCommit();
            } else if (COMMITS.contains(method.getName()) || ROLLBACKS.contains(method.getName())) {
                listener.beforeRollback(status, status.isReadOnly());
            }
        }
    }
}
