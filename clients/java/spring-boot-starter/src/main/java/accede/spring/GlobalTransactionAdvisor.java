package accede.spring;

import accede.Accede;
import accede.XidContext;
import java.lang.reflect.Method;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.function.Supplier;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.support.AopUtils;
import org.springframework.aop.support.ComposablePointcut;
import org.springframework.aop.support.DefaultPointcutAdvisor;
import org.springframework.aop.support.annotation.AnnotationMatchingPointcut;
import org.springframework.boot.convert.DurationStyle;
import org.springframework.core.annotation.AnnotatedElementUtils;
import org.springframework.core.env.Environment;
import org.springframework.util.ReflectionUtils;

/** Applies {@link GlobalTransaction}. */
final class GlobalTransactionAdvisor implements MethodInterceptor {
    /** Outside {@code @Transactional}, also where an application has moved that to order 0. */
    private static final int ORDER = -1000;

    private final Supplier<Accede> accede;
    private final Environment environment;

    private GlobalTransactionAdvisor(Supplier<Accede> accede, Environment environment) {
        this.accede = accede;
        this.environment = environment;
    }

    static DefaultPointcutAdvisor create(Supplier<Accede> accede, Environment environment) {
        var annotated = new ComposablePointcut(new AnnotationMatchingPointcut(GlobalTransaction.class, true))
                .union(new AnnotationMatchingPointcut(null, GlobalTransaction.class, true));
        var advisor = new DefaultPointcutAdvisor(annotated, new GlobalTransactionAdvisor(accede, environment));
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
        GlobalTransaction found = AnnotatedElementUtils.findMergedAnnotation(method, GlobalTransaction.class);
        if (found == null) {
            found = AnnotatedElementUtils.findMergedAnnotation(type, GlobalTransaction.class);
        }
        String name = found.name().isEmpty() ? type.getSimpleName() + "." + method.getName() : found.name();
        Duration timeout = DurationStyle.detectAndParse(environment.resolveRequiredPlaceholders(found.timeout()));
        return accede.get().transaction(name, timeout, () -> {
            Object result = Proxies.proceed(invocation);
            if (result instanceof Future<?> future && (!future.isDone() || future.isCancelled())
                    || result instanceof CompletableFuture<?> stage && stage.isCompletedExceptionally()) {
                XidContext.rollBackOnly(name + " returned a future that had failed or was not done; wait for it");
            }
            return result;
        });
    }
}
