package accede.spring;

import accede.BackgroundJobs;
import accede.XidContext;
import java.lang.System.Logger.Level;
import java.lang.reflect.Method;
import java.lang.reflect.Modifier;
import java.util.Collection;
import java.util.Map;
import java.util.Objects;
import java.util.concurrent.Callable;
import java.util.concurrent.Executor;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.FutureTask;
import java.util.concurrent.PriorityBlockingQueue;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.regex.Pattern;
import java.util.stream.Stream;
import org.aopalliance.intercept.MethodInterceptor;
import org.aopalliance.intercept.MethodInvocation;
import org.springframework.aop.framework.AopConfigException;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.scope.ScopedObject;
import org.springframework.aop.target.SingletonTargetSource;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.core.PriorityOrdered;
import org.springframework.scheduling.TaskScheduler;
import org.springframework.scheduling.concurrent.ThreadPoolTaskExecutor;
import org.springframework.util.ReflectionUtils;

/** Makes each executor or scheduler that is a bean run a task in the context of the thread that submits it. */
final class ExecutorBeans implements BeanPostProcessor, PriorityOrdered {
    private static final System.Logger LOG = System.getLogger(ExecutorBeans.class.getName());
    private static final Pattern SUBMITS = Pattern.compile("execute|submit.*|schedule.*|invokeAll.*|invokeAny");
    /** Spring cannot subclass the JDK's pools, which applications inject by class, but it can subclass these. */
    private static final Map<Class<?>, Class<?>> SUBCLASSES = Map.of(ThreadPoolExecutor.class, Pool.class,
            ScheduledThreadPoolExecutor.class, ScheduledPool.class, ForkJoinPool.class, StealingPool.class);

    private final ConfigurableListableBeanFactory beans;
    private final Phases phases;

    ExecutorBeans(ConfigurableListableBeanFactory beans, Phases phases) {
        this.beans = beans;
        this.phases = phases;
    }

    /** Inside other libraries' proxies, which may look at the task's class. */
    @Override
    public int getOrder() {
        return LOWEST_PRECEDENCE;
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        if (!(bean instanceof Executor || bean instanceof TaskScheduler) || bean instanceof ScopedObject) {
            return bean;
        }
        ThreadPoolExecutor pool = poolOf(bean);
        if (pool != null && pool.getQueue() instanceof PriorityBlockingQueue<?>) {
            return unhooked(bean, name, "its queue compares the tasks");
        }
        try {
            Object proxy = proxyOf(bean, pool);
            return declaredType(bean, name).isInstance(proxy)
                    ? proxy : unhooked(bean, name, "its class or one of its methods is final");
        } catch (AopConfigException error) {
            return unhooked(bean, name, "its class cannot be subclassed");
        }
    }

    private static ThreadPoolExecutor poolOf(Object bean) {
        if (bean instanceof ThreadPoolTaskExecutor spring) {
            try {
                return spring.getThreadPoolExecutor();
            } catch (IllegalStateException notInitialized) {
                return null;
            }
        }
        return bean instanceof ThreadPoolExecutor pool ? pool : null;
    }

    private static Object unhooked(Object bean, String name, String reason) {
        LOG.log(Level.WARNING, "the tasks of the executor \"{0}\" get no transaction from their caller, because {1};"
                + " wrap each one that writes in XidContext.carry or XidContext.local", name, reason);
        return bean;
    }

    private Class<?> declaredType(Object bean, String name) {
        Class<?> declared = beans.containsBeanDefinition(name)
                ? beans.getMergedBeanDefinition(name).getResolvableType().toClass() : Object.class;
        // A factory bean's definition has the factory's type, and nobody can name a lambda or the JDK's own classes.
        boolean hasName = !declared.isHidden() && (!isInJdk(declared) || Modifier.isPublic(declared.getModifiers()));
        return declared.isInstance(bean) && hasName ? declared : Object.class;
    }

    private Object proxyOf(Object bean, ThreadPoolExecutor pool) {
        Class<?> type = superclassOfProxy(bean.getClass());
        var factory = new ProxyFactory(bean);
        factory.setTargetSource(new SingletonTargetSource(bean) {
            private static final long serialVersionUID = 1;

            @Override
            public Class<?> getTargetClass() {
                return type == null ? bean.getClass() : type;
            }
        });
        factory.setProxyTargetClass(type != null);
        factory.addAdvice((MethodInterceptor) call -> submit(call, pool));
        Object proxy = factory.getProxy(beans.getBeanClassLoader());
        if (type == bean.getClass()) {
            // For its public fields, and the final getters of Spring's executors.
            Proxies.copyFields(bean, proxy);
            if (Stream.of(type.getMethods()).anyMatch(ExecutorBeans::isFinalAndSubmits)) {
                hookDelegates(proxy, type);
            }
        }
        return proxy;
    }

    private static boolean isFinalAndSubmits(Method method) {
        return Modifier.isFinal(method.getModifiers()) && SUBMITS.matcher(method.getName()).matches();
    }

    /** A final method, as in Spring Security's executors, is not intercepted, but runs on the proxy's own fields. */
    private void hookDelegates(Object proxy, Class<?> type) {
        ReflectionUtils.doWithFields(type, field -> {
            if (field.get(proxy) instanceof Executor delegate) {
                var factory = new ProxyFactory(delegate);
                factory.addAdvice((MethodInterceptor) call -> submit(call, null));
                field.set(proxy, factory.getProxy(beans.getBeanClassLoader()));
            }
        }, field -> field.getType() == Executor.class && !Modifier.isStatic(field.getModifiers())
                && field.trySetAccessible());
    }

    /** Returns null if a proxy can only implement the interfaces. */
    private static Class<?> superclassOfProxy(Class<?> type) {
        if (Proxies.canSubclass(type) && !isInJdk(type) && Stream.of(type.getMethods()).noneMatch(method ->
                Modifier.isFinal(method.getModifiers()) && isApplications(method.getDeclaringClass()))) {
            return type;
        }
        return Stream.<Class<?>>iterate(type, Objects::nonNull, Class::getSuperclass).map(SUBCLASSES::get)
                .filter(Objects::nonNull).findFirst().orElse(null);
    }

    private static boolean isInJdk(Class<?> type) {
        return type.getName().startsWith("java.");
    }

    private static boolean isApplications(Class<?> type) {
        return !isInJdk(type) && !type.getName().startsWith("org.springframework.");
    }

    private Object submit(MethodInvocation call, ThreadPoolExecutor pool) throws Throwable {
        Object[] arguments = call.getArguments();
        String name = call.getMethod().getName();
        // ExecutorCompletionService calls this protected method, which Spring may not invoke in the JDK's classes.
        if (name.equals("newTaskFor") && isInJdk(call.getMethod().getDeclaringClass())) {
            return arguments.length == 1 ? new FutureTask<>((Callable<?>) arguments[0])
                    : new FutureTask<>((Runnable) arguments[0], arguments[1]);
        }
        if (arguments.length == 0 || arguments[0] == null || !SUBMITS.matcher(name).matches()
                || name.equals("execute") && mayBeCast(arguments[0].getClass(), pool)) {
            return call.proceed();
        }
        if (name.startsWith("schedule")) {
            XidContext.capture().rememberOutcome();
        }
        Class<?> type = call.getMethod().getParameterTypes()[0];
        arguments[0] = phases.inCallersContext(() -> carry(type, arguments[0]));
        return call.proceed();
    }

    /** Whether the pool hands the task itself to the application's code, which can name its class. */
    private static boolean mayBeCast(Class<?> task, ThreadPoolExecutor pool) {
        return pool != null && isApplications(task) && !task.isHidden() && !task.isAnonymousClass()
                && (isApplications(pool.getClass()) || isApplications(pool.getRejectedExecutionHandler().getClass()));
    }

    private static Object carry(Class<?> type, Object task) {
        // A pool may sort the former. A job belongs to no caller, and is recognized when it runs.
        if (task == null || task instanceof Comparable || BackgroundWork.runsJobs(task.getClass().getName())) {
            return task;
        }
        if (type == Runnable.class) {
            return BackgroundJobs.carry((Runnable) task);
        }
        if (type == Callable.class && task instanceof Callable<?> callable) {
            return BackgroundJobs.carry(callable);
        }
        return type == Collection.class
                ? ((Collection<?>) task).stream().map(each -> carry(Callable.class, each)).toList() : task;
    }

    /**
     * Never constructed, like the other two: a proxy has no state of its own. They are public because DevTools defines
     * their subclasses in another class loader.
     */
    public abstract static class Pool extends ThreadPoolExecutor {
        Pool() {
            super(0, 0, 0, null, null);
        }
    }

    /** See {@link Pool}. */
    public abstract static class ScheduledPool extends ScheduledThreadPoolExecutor {
        ScheduledPool() {
            super(0);
        }
    }

    /** See {@link Pool}. */
    public abstract static class StealingPool extends ForkJoinPool {
    }
}
