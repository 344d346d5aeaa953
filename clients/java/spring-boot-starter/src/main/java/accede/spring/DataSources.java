package accede.spring;

import accede.XidDataSource;
import java.lang.System.Logger.Level;
import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Set;
import javax.sql.DataSource;
import org.aopalliance.intercept.MethodInterceptor;
import org.springframework.aop.framework.ProxyFactory;
import org.springframework.aop.scope.ScopedObject;
import org.springframework.aop.support.AopUtils;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.beans.factory.annotation.AnnotatedBeanDefinition;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.jdbc.datasource.DelegatingDataSource;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.util.ClassUtils;
import org.springframework.util.ReflectionUtils;

/** Hooks each data source bean, and fails a server's start-up if one of them cannot join a transaction. */
final class DataSources implements BeanPostProcessor, SmartInitializingSingleton {
    private static final System.Logger LOG = System.getLogger(DataSources.class.getName());
    private static final boolean HAS_SPRING_JDBC = ClassUtils.isPresent(
            "org.springframework.jdbc.datasource.DelegatingDataSource", DataSources.class.getClassLoader());

    private final ConfigurableListableBeanFactory beans;
    private final AccedeProperties settings;
    private final XidDataSource.Container container;
    /** The beans that are hooked or deliberately outside. */
    private final Set<Object> handled = Collections.synchronizedSet(Collections.newSetFromMap(new IdentityHashMap<>()));
    private final List<Runnable> checks = new ArrayList<>();
    private final boolean isInTest = Tests.ownThisThread();
    private boolean hasStarted;

    DataSources(ConfigurableListableBeanFactory beans, AccedeProperties settings, XidDataSource.Container container) {
        this.beans = beans;
        this.settings = settings;
        this.container = container;
    }

    /** Liquibase migrates while it is initialized. */
    @Override
    public Object postProcessBeforeInitialization(Object bean, String name) {
        return Migrations.hook(bean, source -> isHandled(source) ? source
                : XidDataSource.auxiliary(source, container, "run migrations outside it"));
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        // The target of a scoped proxy is a bean of its own.
        if (!(bean instanceof DataSource source) || bean instanceof ScopedObject) {
            return bean;
        }
        if (settings.outsideDataSources().contains(name) || isHandled(source)) {
            handled.add(bean);
            return bean;
        }
        if (isOnlyForMigrations(name)) {
            return bean;
        }
        if (DynamicRouter.canHook(source)) {
            var router = new DynamicRouter(source, name, container,
                    (member, memberName) -> settings.outsideDataSources().contains(memberName) || isHandled(member));
            checkSoon(() -> router.withDefaultMember(this::check));
            handled.add(router.proxy);
            return router.proxy;
        }
        // This also replaces an application's own wrapper, which knows nothing of the start-up or of listeners.
        var hooked = new XidDataSource(source, container);
        checkSoon(() -> check(name, hooked));
        Object proxy = bean instanceof XidDataSource ? hooked : Proxies.intercepting(bean, call -> {
            Object[] login = call.getArguments();
            if (!call.getMethod().getName().equals("getConnection")) {
                return call.proceed();
            }
            // Druid also has a form with a timeout, for which the pool's own stands in.
            return withType(call.getMethod().getReturnType(), login.length == 2
                    ? hooked.getConnection((String) login[0], (String) login[1]) : hooked.getConnection());
        });
        handled.add(proxy);
        return proxy;
    }

    /** A pool's own class may promise its own class of connections, as Druid's does. */
    private static Object withType(Class<?> type, Connection hooked) {
        if (type.isInstance(hooked)) {
            return hooked;
        }
        var factory = new ProxyFactory();
        factory.setTargetClass(type);
        factory.setProxyTargetClass(true);
        factory.addAdvice((MethodInterceptor) call -> {
            Method own = call.getMethod();
            Method standard = ClassUtils.getMethodIfAvailable(Connection.class, own.getName(), own.getParameterTypes());
            if (ReflectionUtils.isToStringMethod(own)) {
                return hooked.toString();
            }
            return standard != null ? AopUtils.invokeJoinpointUsingReflection(hooked, standard, call.getArguments())
                    : AopUtils.invokeJoinpointUsingReflection(hooked.unwrap(type), own, call.getArguments());
        });
        return factory.getProxy(type.getClassLoader());
    }

    private boolean isOnlyForMigrations(String name) {
        return beans.containsBeanDefinition(name)
                && beans.getBeanDefinition(name) instanceof AnnotatedBeanDefinition definition
                && !definition.isPrimary() && definition.getFactoryMethodMetadata() != null
                && beans.getBeanNamesForType(DataSource.class, true, false).length > 1
                && definition.getFactoryMethodMetadata().getAnnotations().stream().anyMatch(annotation ->
                        annotation.getType().getSimpleName().matches("(Flyway|Liquibase)DataSource"));
    }

    /** Whether all its connections come from beans that are handled. Hooking it too would defeat a lazy one. */
    private boolean isHandled(DataSource source) {
        if (handled.contains(source)) {
            return true;
        }
        if (HAS_SPRING_JDBC && source instanceof DelegatingDataSource delegating) {
            return isHandled(delegating.getTargetDataSource());
        }
        return HAS_SPRING_JDBC && source instanceof AbstractRoutingDataSource routing
                && !routing.getResolvedDataSources().isEmpty()
                && routing.getResolvedDataSources().values().stream().allMatch(this::isHandled)
                && (routing.getResolvedDefaultDataSource() == null
                        || isHandled(routing.getResolvedDefaultDataSource()));
    }

    private synchronized void checkSoon(Runnable check) {
        if (hasStarted) {
            check.run();
        } else {
            checks.add(check);
        }
    }

    /** Not earlier: connecting starts a pool, which other beans may still configure. */
    @Override
    public synchronized void afterSingletonsInstantiated() {
        hasStarted = true;
        checks.forEach(Runnable::run);
        checks.clear();
    }

    private void check(String name, XidDataSource source) {
        boolean canJoin;
        try {
            canJoin = source.canJoin();
        } catch (SQLFeatureNotSupportedException error) {
            throw new IllegalStateException("the data source \"" + name + "\" cannot join a global transaction: "
                    + error.getMessage(), error);
        } catch (SQLException | RuntimeException error) {
            // A service may start before its database, and a routing data source may need a request.
            LOG.log(Level.WARNING, "cannot check that the data source \"{0}\" leads to accede proxy: {1}", name, error);
            return;
        }
        if (canJoin) {
            return;
        }
        String complaint = "the data source \"" + name + "\" does not lead to accede proxy, so it cannot join a global"
                + " transaction. Point it at the proxy, or accept that its writes survive a rollback with"
                + " accede.outside-data-sources=" + name;
        // A test or a batch job may never have an XID. Under one, its connections refuse to write.
        if (!isInTest && beans.getRegisteredScope("request") != null) {
            throw new IllegalStateException(complaint);
        }
        LOG.log(Level.WARNING, complaint);
    }
}
