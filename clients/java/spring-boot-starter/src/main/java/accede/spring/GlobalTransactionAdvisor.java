package accede.spring;

import accede.Accede;
import accede.ReturnedWork;
import accede.XidContext;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.ProxyMethodInvocation;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.env.Environment;
import org.springframework.util.ReflectionUtils;

/** Applies {@link GlobalTransaction}. */
final class GlobalTransactionAdvisor implements MethodInterceptor {
    /** Outside {@code @Transactional}, also where an application has moved that to order 0. */
    static final int ORDER = -1000;
    private static final Object NOTHING = new Object();

    private final Supplier<Accede> accede;
    private final Environment environment;
    private final Keys keys;

    private GlobalTransactionAdvisor(Supplier<Accede> accede, Environment environment, Keys keys) {
        this.keys = keys;
        this.accede = accede;
        this.environment = environment;
    }

    static DefaultPointcutAdvisor create(Supplier<Accede> accede, Environment environment, Keys keys) {
        var annotated = Proxies.annotatedWith(GlobalTransaction.class);
        var advisor = new DefaultPointcutAdvisor(annotated, new GlobalTransactionAdvisor(accede, environment, keys));
        advisor.setOrder(ORDER);
        return advisor;
    }

    @Override
    public Object invoke(MethodInvocation invocation) throws Throwable {
        Class<?> type = AopUtils.getTargetClass(invocation.getThis());
        Method method = AopUtils.getMostSpecificMethod(invocation.getMethod(), type);
        if (ReflectionUtils.isObjectMethod(method)) {
            return invocation.proceed();
        }
        MethodChecks.refuseCoroutine(method);
        GlobalTransaction found = AnnotatedElementUtils.findMergedAnnotation(method, GlobalTransaction.class);
        if (found == null) {
            found = AnnotatedElementUtils.findMergedAnnotation(type, GlobalTransaction.class);
        }
        String name = found.name().isEmpty() ? type.getSimpleName() + "." + method.getName() : found.name();
        Duration timeout = DurationStyle.detectAndParse(environment.resolveRequiredPlaceholders(found.timeout()));
        Accede client = found.retries() == 0 ? accede.get() : accede.get().withRetries(found.retries());
        var call = (ProxyMethodInvocation) invocation;
        var returned = new AtomicReference<Object>(NOTHING);
        Object result = client.transaction(name, timeout, keys.of(found, type, method, call.getArguments()), () -> {
            // An invocation that proceeds twice would skip the inner advice, such as @Transactional.
            returned.set(proceed(name, call.invocableClone()));
            return returned.get();
        });
        return result == returned.get() ? result : MethodSecurity.authorize(call, type, result);
    }

    private static Object proceed(String name, MethodInvocation invocation) {
        Object result = Proxies.proceed(invocation);
        ReturnedWork.unfinished(name, result).ifPresent(XidContext::rollBackOnly);
        return result;
    }
}
