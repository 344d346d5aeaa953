package boot;

import java.net.http.HttpClient;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.jackson.Jackson2ObjectMapperBuilderCustomizer;
import org.springframework.boot.autoconfigure.jdbc.DataSourceAutoConfiguration;
import org.springframework.boot.autoconfigure.jdbc.JdbcTemplateAutoConfiguration;
import org.springframework.boot.web.client.RestTemplateBuilder;
import org.springframework.context.annotation.Bean;
import org.springframework.http.client.ClientHttpRequestFactory;
import org.springframework.http.client.SimpleClientHttpRequestFactory;
import org.springframework.web.client.RestTemplate;
import org.springframework.web.reactive.function.client.WebClient;
import org.springframework.web.reactive.function.client.support.WebClientAdapter;
import org.springframework.web.service.invoker.HttpServiceProxyFactory;
import shop.Shipping;

/** What the tests need in another form on each version of Spring Boot. This is the form for 3.0. */
public final class Boot {
    private Boot() {
    }

    /** Returns a template from Spring Boot's builder. */
    public static RestTemplate template(BeanFactory app) {
        return app.getBean(RestTemplateBuilder.class).build();
    }

    /** Returns the clients that not every version has. Each posts to the URL of an answer. */
    public static Stream<UnaryOperator<String>> clients(BeanFactory app, UnaryOperator<String> url) {
        return Stream.of(app.getBean(Shipping.class)::ship);
    }

    /** Ignores the client, for which Spring 6.0 has no factory. */
    public static ClientHttpRequestFactory requestFactory(HttpClient client) {
        return new SimpleClientHttpRequestFactory();
    }

    /** Returns a bean that adds a mix-in to the application's mapper. */
    public static Jackson2ObjectMapperBuilderCustomizer mixIn(Class<?> target, Class<?> mixIn) {
        return builder -> builder.mixIn(target, mixIn);
    }

    /** The beans of {@link #clients}. */
    public static class Clients {
        @Bean
        Shipping shipping(WebClient.Builder builder, @Value("${peer}") String peer) {
            return HttpServiceProxyFactory.builder(WebClientAdapter.forClient(builder.baseUrl(peer).build())).build()
                    .createClient(Shipping.class);
        }
    }

    /** A data source and a {@code JdbcTemplate}. */
    @ImportAutoConfiguration({DataSourceAutoConfiguration.class, JdbcTemplateAutoConfiguration.class})
    public static class Jdbc {
    }
}
