package scenarios;

import java.net.URI;
import java.util.Map;
import java.util.stream.Stream;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.scheduling.annotation.EnableAsync;

/** The service of clients/testing/scenarios. It has the starter on its class path, and only allows 404. */
@SpringBootApplication(proxyBeanMethods = false)
@EnableAsync
public final class Service {
    /** What to exclude in Spring Boot 4 and 3, because Spring Security is on the class path for other tests. */
    public static final String SECURITY = String.join(",", Stream.of("SecurityAutoConfiguration",
            "UserDetailsServiceAutoConfiguration", "ReactiveUserDetailsServiceAutoConfiguration",
            "web.servlet.SecurityFilterAutoConfiguration", "web.servlet.ServletWebSecurityAutoConfiguration",
            "web.reactive.ReactiveWebSecurityAutoConfiguration")
            .map("org.springframework.boot.security.autoconfigure."::concat).toList())
            + ",org.springframework.boot.autoconfigure.security.servlet.SecurityAutoConfiguration"
            + ",org.springframework.boot.autoconfigure.security.reactive.ReactiveSecurityAutoConfiguration";

    private Service() {
    }

    static boolean isOnMySql() {
        return System.getenv("DATABASE_URL").startsWith("mysql:");
    }

    /** Starts the service. */
    public static void main(String[] arguments) {
        var database = URI.create(System.getenv("DATABASE_URL"));
        String[] login = database.getUserInfo().split(":");
        var application = new SpringApplication(Service.class);
        application.setDefaultProperties(Map.of(
                "server.address", "127.0.0.1",
                "server.port", System.getenv("PORT"),
                "spring.datasource.url", (isOnMySql() ? "jdbc:mysql://" : "jdbc:postgresql://") + database.getHost()
                        + ":" + database.getPort() + database.getPath(),
                "spring.datasource.username", login[0],
                "spring.datasource.password", login[1],
                "accede.allowed-statuses", 404,
                "spring.autoconfigure.exclude", SECURITY,
                "spring.task.execution.pool.core-size", 50,
                "spring.flyway.enabled", false,
                "spring.liquibase.enabled", false));
        application.run("--accede.actions.url=http://127.0.0.1:${PORT}/accede",
                "--accede.actions.secret=${WEBHOOK_SECRET}");
    }
}
