// Only on the newest Spring Boot.
package boot;

import java.net.http.HttpClient;
import java.util.function.UnaryOperator;
import java.util.stream.Stream;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.jackson.autoconfigure.JsonMapperBuilderCustomizer;
import org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration;
import org.springframework.boot.jdbc.autoconfigure.JdbcTemplateAutoConfiguration;
import org.springframework.boot.restclient.RestTemplateBuilder;
import org.springframework.context.annotation.Bean;
import org.springframework.http.client.ClientHttpRequestFactory;
import org.springframework.http.client.JdkClientHttpRequestFactory;
import org.springframework.web.client.RestClient;
import org.springframework.web.client.RestTemplate;
import org.springframework.web.service.registry.ImportHttpServices;
import shop.Shipping;

/** What the tests need in another form on each version of Spring Boot. The folder boot3 has its counterpart. */
@SuppressWarnings("removal")
public final class Boot {
    private Boot() {
    }

    /** Returns a template from Spring Boot's builder. */
    public static RestTemplate template(BeanFactory app) {
        return app.getBean(RestTemplateBuilder.class).build();
    }

    /** Returns the clients that not every version has. Each posts to the URL of an answer. */
    public static Stream<UnaryOperator<String>> clients(BeanFactory app, UnaryOperator<String> url) {
        return Stream.of(app.getBean(Shipping.class)::ship, calling(app.getBean(RestClient.class), url),
                calling(app.getBean(RestClient.Builder.class).build(), url));
    }

    private static UnaryOperator<String> calling(RestClient client, UnaryOperator<String> url) {
        return answer -> client.post().uri(url.apply(answer)).retrieve().body(String.class);
    }

    /** Returns a factory that sends through the client. */
    public static ClientHttpRequestFactory requestFactory(HttpClient client) {
        return new JdkClientHttpRequestFactory(client);
    }

    /** Returns a bean that adds a mix-in to the application's mapper. */
    public static JsonMapperBuilderCustomizer mixIn(Class<?> target, Class<?> mixIn) {
        return builder -> builder.addMixIn(target, mixIn);
    }

    /** The beans of {@link #clients}. */
    @ImportHttpServices(Shipping.class)
    public static class Clients {
        @Bean
        RestClient ownClient() {
            return RestClient.create();
        }
    }

    /** A data source and a {@code JdbcTemplate}. */
    @ImportAutoConfiguration({DataSourceAutoConfiguration.class, JdbcTemplateAutoConfiguration.class})
    public static class Jdbc {
    }
}
