// Only on the newest Spring Boot.
import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.XidContext;
import accede.spring.AccedeAutoConfiguration;
import boot.Boot;
import java.util.ArrayList;
import java.util.List;
import java.util.UUID;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DataSourceTransactionManager;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.test.context.DynamicPropertyRegistry;
import org.springframework.test.context.DynamicPropertySource;
import org.springframework.transaction.annotation.Transactional;

/** A test whose own local transaction Spring rolls back. */
@SpringBootTest(classes = TransactionalSuiteTest.Application.class, webEnvironment = SpringBootTest.WebEnvironment.NONE,
        properties = {"spring.main.banner-mode=off", "logging.level.root=error"})
@DirtiesContext
@Transactional
class TransactionalSuiteTest {
    @Import(Boot.Jdbc.class)
    @ImportAutoConfiguration(AccedeAutoConfiguration.class)
    static class Application {
        @Bean
        DataSourceTransactionManager transactionManager(DataSource source) {
            return new DataSourceTransactionManager(source);
        }
    }

    @DynamicPropertySource
    static void connect(DynamicPropertyRegistry properties) {
        properties.add("spring.datasource.url", Customers::proxyUrl);
    }

    @Test
    void wrappingTransactionHoldsBackNeitherAHookNorACommit(@Autowired JdbcTemplate jdbc) {
        var ran = new ArrayList<String>();
        XidContext.job(() -> {
            jdbc.update(Customers.INSERT, UUID.randomUUID().toString());
            XidContext.afterCommit(() -> ran.add("local"));
            Support.ACCEDE.transaction("order", () -> XidContext.afterCommit(() -> ran.add("global")));
        });
        assertEquals(List.of("local", "global"), ran);
    }
}
