import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.Accede;
import accede.AccedeEnv;
import accede.AccedeTest;
import accede.Call;
import accede.XidContext;
import accede.spring.AccedeAutoConfiguration;
import boot.Boot;
import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestInstance;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.annotation.Import;
import org.springframework.jdbc.core.JdbcTemplate;
import payments.Payments;

/** With this life cycle, Spring loads the context before any {@code @BeforeAll}. */
@AccedeTest
@TestInstance(TestInstance.Lifecycle.PER_CLASS)
@SpringBootTest(classes = Payments.class, webEnvironment = SpringBootTest.WebEnvironment.NONE, properties = {
    "spring.main.banner-mode=off", "logging.level.root=error", "spring.datasource.password=${ONLY_IN_PRODUCTION}",
    "spring.datasource.url=jdbc:postgresql://127.0.0.1:1/shop?options=-c%20accede.xid%3Drequired"})
@Import(Boot.Jdbc.class)
@ImportAutoConfiguration(AccedeAutoConfiguration.class)
class BootExtensionTest {
    private static final String VISIT = "INSERT INTO visit DEFAULT VALUES";

    @Autowired
    private JdbcTemplate jdbc;

    @Test
    void contextUsesTheProxyWithItsOwnParameters(AccedeEnv env) {
        XidContext.local(() -> jdbc.execute("CREATE TABLE IF NOT EXISTS visit (id serial PRIMARY KEY)"));
        env.rolledBack(() -> jdbc.update(VISIT));
        Support.assertSqlState("0A000", () -> jdbc.update(VISIT));
    }

    @Test
    void actionsAreCalledBackWithoutAPort(AccedeEnv env, @Autowired Accede accede, @Autowired Payments payments) {
        env.rolledBack(() -> payments.book(Call.NEW));
        accede.transaction("trip", () -> payments.book(Call.NEW));
        env.settle();
        assertEquals(List.of("unbook"), payments.heard());
    }
}
