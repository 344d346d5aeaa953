import org.postgresql.ds.PGSimpleDataSource;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import scenarios.Service;
import shop.Shop;

/** Starts the application of the starter's tests. */
final class Shops {
    private Shops() {
    }

    static ConfigurableApplicationContext start(
            PGSimpleDataSource proxy, Customers seeds, Peer peer, String... properties) {
        return new SpringApplicationBuilder(Shop.class).properties(properties).properties(
                "server.address=127.0.0.1", "server.port=0", "spring.main.banner-mode=off", "logging.level.root=error",
                "spring.datasource.url=" + proxy.getUrl(),
                "spring.datasource.username=" + proxy.getUser(), "spring.datasource.password=" + proxy.getPassword(),
                "spring.jpa.hibernate.ddl-auto=update", "spring.flyway.baseline-on-migrate=true",
                "prefix=" + seeds.email(""), "peer=" + peer.url(""),
                "spring.flyway.placeholders.prefix=${prefix}", "spring.liquibase.parameters.prefix=${prefix}",
                "spring.cloud.openfeign.circuitbreaker.enabled=true",
                "resilience4j.timelimiter.configs.default.timeout-duration=30s",
                "resilience4j.ratelimiter.instances.once.limit-for-period=1",
                "resilience4j.ratelimiter.instances.once.limit-refresh-period=1h",
                "resilience4j.ratelimiter.instances.once.timeout-duration=0",
                "spring.http.serviceclient.default.base-url=${peer}",
                "spring.autoconfigure.exclude=" + Service.SECURITY, "accede.allowed-statuses=404").run();
    }
}
