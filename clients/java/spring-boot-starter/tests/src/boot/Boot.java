// Only on the newest Spring Boot.
package boot;

import org.springframework.beans.factory.BeanFactory;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.jackson.autoconfigure.JsonMapperBuilderCustomizer;
import org.springframework.boot.jdbc.autoconfigure.DataSourceAutoConfiguration;
import org.springframework.boot.jdbc.autoconfigure.JdbcTemplateAutoConfiguration;
import org.springframework.boot.restclient.RestTemplateBuilder;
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

    /** Returns a bean that adds a mix-in to the application's mapper. */
    public static JsonMapperBuilderCustomizer mixIn(Class<?> target, Class<?> mixIn) {
        return builder -> builder.addMixIn(target, mixIn);
    }

    /** The bean of an HTTP interface. */
    @ImportHttpServices(Shipping.class)
    public static class Clients {
    }

    /** A data source and a {@code JdbcTemplate}. */
    @ImportAutoConfiguration({DataSourceAutoConfiguration.class, JdbcTemplateAutoConfiguration.class})
    public static class Jdbc {
    }
}
