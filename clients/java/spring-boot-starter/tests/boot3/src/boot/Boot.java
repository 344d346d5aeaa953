package boot;

import org.springframework.beans.factory.BeanFactory;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.jackson.Jackson2ObjectMapperBuilderCustomizer;
import org.springframework.boot.autoconfigure.jdbc.DataSourceAutoConfiguration;
import org.springframework.boot.autoconfigure.jdbc.JdbcTemplateAutoConfiguration;
import org.springframework.boot.web.client.RestTemplateBuilder;
import org.springframework.context.annotation.Bean;
import org.springframework.web.client.RestClient;
import org.springframework.web.client.RestTemplate;
import org.springframework.web.client.support.RestClientAdapter;
import org.springframework.web.service.invoker.HttpServiceProxyFactory;
import shop.Shipping;

/** What the tests need in another form on each version of Spring Boot. This is the form for 3.5. */
public final class Boot {
    private Boot() {
    }

    /** Returns a template from Spring Boot's builder. */
    public static RestTemplate template(BeanFactory app) {
        return app.getBean(RestTemplateBuilder.class).build();
    }

    /** Returns a bean that adds a mix-in to the application's mapper. */
    public static Jackson2ObjectMapperBuilderCustomizer mixIn(Class<?> target, Class<?> mixIn) {
        return builder -> builder.mixIn(target, mixIn);
    }

    /** The bean of an HTTP interface. */
    public static class Clients {
        @Bean
        Shipping shipping(RestClient.Builder builder, @Value("${peer}") String peer) {
            return HttpServiceProxyFactory.builderFor(RestClientAdapter.create(builder.baseUrl(peer).build())).build()
                    .createClient(Shipping.class);
        }
    }

    /** A data source and a {@code JdbcTemplate}. */
    @ImportAutoConfiguration({DataSourceAutoConfiguration.class, JdbcTemplateAutoConfiguration.class})
    public static class Jdbc {
    }
}
