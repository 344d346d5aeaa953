package accede.spring;

import accede.Accede;
import java.io.IOException;
import java.util.function.Supplier;
import java.util.stream.Stream;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.core.env.Environment;
import org.springframework.util.ClassUtils;

/** Adds the health indicator {@code accede}. By reflection, because Spring Boot 3 and 4 have different types for it. */
final class CoordinatorHealth implements BeanFactoryPostProcessor {
    private static final String BEAN = "accedeHealthIndicator";

    private final Supplier<Accede> accede;
    private final boolean isEnabled;
    private final String statusAfterFailure = Tests.ownThisThread() ? "unknown" : "down";

    CoordinatorHealth(Supplier<Accede> accede, Environment environment) {
        this.accede = accede;
        isEnabled = environment.getProperty("management.health.accede.enabled", Boolean.class,
                environment.getProperty("management.health.defaults.enabled", Boolean.class, true));
    }

    @Override
    public void postProcessBeanFactory(ConfigurableListableBeanFactory beans) {
        // An application's own indicator of that name takes its place.
        if (isEnabled && !beans.containsBean(BEAN) && !beans.containsBean("accedeHealthContributor")) {
            ClassLoader loader = beans.getBeanClassLoader();
            Stream.of("health.contributor", "actuate.health")
                    .map(place -> "org.springframework.boot." + place + ".HealthIndicator")
                    .filter(name -> ClassUtils.isPresent(name, loader)).findFirst()
                    .ifPresent(name -> beans.registerSingleton(BEAN, Proxies.implementing(
                            ClassUtils.resolveClassName(name, loader), (proxy, method, arguments) ->
                                    health(method.getReturnType()))));
        }
    }

    private Object health(Class<?> type) throws ReflectiveOperationException {
        Object builder;
        try {
            accede.get().ping();
            builder = type.getMethod("up").invoke(null);
        } catch (IOException error) {
            builder = type.getMethod(statusAfterFailure).invoke(null);
            builder.getClass().getMethod("withDetail", String.class, Object.class)
                    .invoke(builder, "error", error.getMessage());
        }
        return builder.getClass().getMethod("build").invoke(builder);
    }
}
