package accede.spring;

import java.util.ArrayList;
import java.util.List;
import org.springframework.http.client.ClientHttpRequestInterceptor;
import org.springframework.util.ClassUtils;
import org.springframework.web.client.RestClient;
import org.springframework.web.client.RestTemplate;

/** Adds a {@link StrictInterceptor} to clients that are beans or come from Spring Boot's builders. */
final class RestClients extends HttpClients {
    /** Spring 6.0 has only {@code RestTemplate}. */
    private static final boolean HAS_REST_CLIENT =
            ClassUtils.isPresent("org.springframework.web.client.RestClient", RestClients.class.getClassLoader());

    private final StrictInterceptor interceptor;

    RestClients(AccedeProperties settings) {
        super("web.client.RestClientCustomizer", "restclient.RestClientCustomizer",
                "web.client.RestTemplateCustomizer", "restclient.RestTemplateCustomizer");
        interceptor = new StrictInterceptor(settings.allowed());
    }

    @Override
    @SuppressWarnings("removal") // Services still use RestTemplate.
    Object hook(Object client) {
        if (HAS_REST_CLIENT && client instanceof RestClient.Builder builder) {
            builder.requestInterceptors(this::addTo);
        } else if (HAS_REST_CLIENT && client instanceof RestClient built) {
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
