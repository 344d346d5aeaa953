// Only on the newest Spring Boot.
import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.spring.AccedeAutoConfiguration;
import boot.Boot;
import java.net.URI;
import org.junit.jupiter.api.Nested;
import org.junit.jupiter.api.Tag;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.boot.test.context.SpringBootTest.WebEnvironment;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.test.context.jdbc.Sql;

/** Tests that know nothing of Accede, in a JVM that never has an XID. */
@Tag("fresh")
class ExistingSuiteTest {
    @Import(Boot.Jdbc.class)
    @ImportAutoConfiguration(AccedeAutoConfiguration.class)
    static class Application {
    }

    @SpringBootTest(classes = Application.class, webEnvironment = WebEnvironment.MOCK, properties = {
        "spring.main.banner-mode=off", "logging.level.root=error"})
    abstract static class Suite {
        @Test
        @Sql(statements = {"CREATE TABLE IF NOT EXISTS suite (id int PRIMARY KEY)", "DELETE FROM suite"})
        void bodyAndItsThreadsWrite(@Autowired JdbcTemplate jdbc) throws Exception {
            jdbc.update("INSERT INTO suite VALUES (1)");
            Support.inNewThread(() -> jdbc.update("INSERT INTO suite VALUES (2)"));
            assertEquals(2, jdbc.queryForObject("SELECT count(*) FROM suite", Integer.class));
        }
    }

    @Nested
    class OnAnEmbeddedDatabase extends Suite {
    }

    @Nested
    class ThroughTheProxy extends Suite {
        @DynamicPropertySource
        static void connect(DynamicPropertyRegistry properties) {
            var proxy = Customers.driver("ACCEDE_TEST_PROXY_URL");
            properties.add("spring.datasource.url", proxy::getUrl);
            properties.add("spring.datasource.username", proxy::getUser);
            properties.add("spring.datasource.password", proxy::getPassword);
        }
    }

    @Test
    void migrationsAndRunnersWriteDirectlyToADatabaseWithTheCapture() throws Exception {
        var direct = Customers.driver("ACCEDE_TEST_PROXY_URL");
        direct.setPortNumbers(new int[] {URI.create(Support.variable("ACCEDE_TEST_DIRECT_URL")).getPort()});
        try (var seeds = new Customers(1, true); var peer = new Peer(); var app = Shops.start(direct, seeds, peer)) {
            app.getBean(JdbcTemplate.class).update(Customers.INSERT, seeds.email("test"));
            seeds.expect("flyway", "liquibase", "runner", "ready", "test");
        }
    }
}
