package accede.spring;

import org.springframework.web.reactive.function.client.WebClient;

/** Adds a {@link StrictExchangeFilter} to clients that are beans or come from Spring Boot's builder. */
final class WebClients extends HttpClients {
    private final StrictExchangeFilter filter;

    WebClients(AccedeProperties settings) {
        super("web.reactive.function.client.WebClientCustomizer", "webclient.WebClientCustomizer");
        filter = new StrictExchangeFilter(settings.allowed());
    }

    @Override
    Object hook(Object client) {
        if (client instanceof WebClient.Builder builder) {
            builder.filters(filters -> {
                if (!filters.contains(filter)) {
                    filters.add(0, filter);
                    builder.defaultRequest(StrictExchangeFilter::noteContext);
                }
            });
        } else if (client instanceof WebClient built) {
            // A test's mock has no builder.
            WebClient.Builder builder = built.mutate();
            return builder == null ? built : ((WebClient.Builder) hook(builder)).build();
        }
        return client;
    }
}
