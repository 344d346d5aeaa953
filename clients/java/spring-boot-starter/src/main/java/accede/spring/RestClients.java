package accede.spring;

import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Set;
import java.util.WeakHashMap;
import org.springframework.beans.factory.SmartInitializingSingleton;
import org.springframework.http.client.ClientHttpRequestInterceptor;
import org.springframework.web.client.RestClient;
import org.springframework.web.client.RestTemplate;

/** Adds a {@link StrictInterceptor} to clients that are beans or come from Spring Boot's builders. */
@SuppressWarnings("removal") // Services still use RestTemplate.
final class RestClients extends HttpClients implements SmartInitializingSingleton {
    private final StrictInterceptor interceptor;
    private final Set<RestTemplate> templates = Collections.synchronizedSet(Collections.newSetFromMap(
            new WeakHashMap<>()));

    RestClients(AccedeProperties settings) {
        super("web.client.RestClientCustomizer", "restclient.RestClientCustomizer",
                "web.client.RestTemplateCustomizer", "restclient.RestTemplateCustomizer");
        interceptor = new StrictInterceptor(settings.allowed());
    }

    @Override
    Object hook(Object client) {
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
            templates.add(template);
        }
        return client;
    }

    /**
     * Another bean may have replaced a template's interceptors, or put one first that answers in the service's place,
     * as Sentinel's does.
     */
    @Override
    public void afterSingletonsInstantiated() {
        for (RestTemplate template : new ArrayList<>(templates)) {
            // Not setInterceptors, which would also sort the others.
            List<ClientHttpRequestInterceptor> interceptors = template.getInterceptors();
            if (interceptors.isEmpty()) {
                hook(template);
            } else if (!(interceptors.get(0) instanceof StrictInterceptor)) {
                interceptors.remove(interceptor);
                interceptors.add(0, interceptor);
            }
        }
    }

    private void addTo(List<ClientHttpRequestInterceptor> interceptors) {
        if (!interceptors.contains(interceptor)) {
            interceptors.add(0, interceptor);
        }
    }
}
