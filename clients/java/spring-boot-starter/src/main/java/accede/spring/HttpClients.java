package accede.spring;

import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.util.ClassUtils;

/** Hooks one kind of client, where it is a bean or comes from Spring Boot's builders. */
abstract class HttpClients implements BeanPostProcessor, BeanFactoryPostProcessor {
    /** By name, because Spring Boot 3 and 4 have the same customizers in different packages. */
    private final String[] customizers;

    HttpClients(String... customizers) {
        this.customizers = customizers;
    }

    /** Returns the hooked client or builder, or any other object unchanged. It must be safe to repeat. */
    abstract Object hook(Object client);

    @Override
    public void postProcessBeanFactory(ConfigurableListableBeanFactory beans) {
        ClassLoader loader = beans.getBeanClassLoader();
        for (String customizer : customizers) {
            String name = customizer.startsWith("org.") ? customizer : "org.springframework.boot." + customizer;
            if (ClassUtils.isPresent(name, loader)) {
                beans.registerSingleton("accede:" + name, Proxies.implementing(
                        ClassUtils.resolveClassName(name, loader), (proxy, method, arguments) -> hook(arguments[0])));
            }
        }
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        return hook(bean);
    }
}
