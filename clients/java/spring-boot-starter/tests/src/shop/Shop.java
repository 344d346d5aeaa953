package shop;

import boot.Boot;
import com.zaxxer.hikari.HikariDataSource;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.CommandLineRunner;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.boot.context.event.ApplicationReadyEvent;
import org.springframework.cloud.openfeign.EnableFeignClients;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.context.event.EventListener;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.scheduling.annotation.EnableAsync;
import org.springframework.web.client.RestClient;
import org.springframework.web.client.RestTemplate;
import org.springframework.web.reactive.function.client.WebClient;

/** The application of the starter's tests. */
@SpringBootApplication(proxyBeanMethods = false)
@EnableAsync
@EnableFeignClients
@Import(Boot.Clients.class)
public class Shop {
    /** Not Spring's, so no task decorator could reach it. */
    @Bean
    Executor taskExecutor() {
        return Executors.newSingleThreadExecutor();
    }

    @Bean
    @SuppressWarnings("removal")
    RestTemplate ownTemplate() {
        return new RestTemplate();
    }

    @Bean
    RestClient ownClient() {
        return RestClient.create();
    }

    @Bean
    WebClient ownWebClient() {
        return WebClient.create();
    }

    /** Asks for the pool by its class, as some applications do. */
    @Bean
    CommandLineRunner seed(HikariDataSource pool, @Value("${prefix}") String prefix) {
        return arguments -> new JdbcTemplate(pool).update("INSERT INTO customer (email) VALUES (?)", prefix + "runner");
    }

    @EventListener
    void seedWhenReady(ApplicationReadyEvent event) {
        var app = event.getApplicationContext();
        app.getBean(JdbcTemplate.class).update(
                "INSERT INTO customer (email) VALUES (?)", app.getEnvironment().getProperty("prefix") + "ready");
    }
}
