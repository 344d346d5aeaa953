package accede.spring;

import java.lang.reflect.Proxy;
import java.util.ArrayList;
import java.util.List;
import org.springframework.beans.factory.config.BeanFactoryPostProcessor;
import org.springframework.beans.factory.config.BeanPostProcessor;
import org.springframework.beans.factory.config.ConfigurableListableBeanFactory;
import org.springframework.http.client.ClientHttpRequestInterceptor;
import org.springframework.util.ClassUtils;
import org.springframework.web.client.RestClient;
import org.springframework.web.client.RestTemplate;

/** Adds a {@link StrictInterceptor} to clients that are beans or come from Spring Boot's builders. */
final class RestClients implements BeanPostProcessor, BeanFactoryPostProcessor {
    /** Spring Boot 3 and 4 have the same customizers in different packages. */
    private static final List<String> PACKAGES =
            List.of("org.springframework.boot.web.client.", "org.springframework.boot.restclient.");

    private final StrictInterceptor interceptor;

    RestClients(AccedeProperties settings) {
        interceptor = new StrictInterceptor(settings.allowed());
    }

    @Override
    public void postProcessBeanFactory(ConfigurableListableBeanFactory beans) {
        ClassLoader loader = beans.getBeanClassLoader();
        for (String prefix : PACKAGES) {
            for (String name : List.of(prefix + "RestClientCustomizer", prefix + "RestTemplateCustomizer")) {
                if (ClassUtils.isPresent(name, loader)) {
                    beans.registerSingleton("accede:" + name, customizer(ClassUtils.resolveClassName(name, loader)));
                }
            }
        }
    }

    private Object customizer(Class<?> type) {
        return Proxy.newProxyInstance(type.getClassLoader(), new Class<?>[] {type}, (proxy, method, arguments) ->
                switch (method.getName()) {
                    case "customize" -> hook(arguments[0]);
                    case "equals" -> proxy == arguments[0];
                    default -> method.invoke(this, arguments);
                });
    }

    @Override
    public Object postProcessAfterInitialization(Object bean, String name) {
        return hook(bean);
    }

    @SuppressWarnings("removal") // Services still use RestTemplate.
    private Object hook(Object client) {
        if (client instanceof RestClient.Builder builder) {
            builder.requestInterceptors(this::addTo);
        } else if (client instanceof RestClient built) {
            // A test's mock has no builder.
            RestClient.Builder builder = built.mutate();
            return builder == null ? built : builder.requestInterceptors(this::addTo).build();
        } else if (client instanceof RestTemplate template) {
            var interceptors = new ArrayList<>(template.getInterceptors());
            addTo(interceptors);
            template.setInterceptors(interceptors);
        }
        return client;
    }

    private void addTo(List<ClientHttpRequestInterceptor> interceptors) {
        if (!interceptors.contains(interceptor)) {
            interceptors.add(0, interceptor);
        }
    }
}
