import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import accede.spring.AccedeAutoConfiguration;
import com.alibaba.druid.pool.DruidDataSource;
import com.alibaba.druid.pool.DruidPooledConnection;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;

class DruidTest {
    @Test
    void poolThatIsInjectedByItsClassReturnsItsOwnClassOfConnections() throws Exception {
        try (var rows = new Customers(1, true); var app = new AnnotationConfigApplicationContext()) {
            var own = new DruidDataSource();
            own.setUrl(Customers.proxyUrl());
            app.registerBean(DruidDataSource.class, () -> own);
            app.register(AccedeAutoConfiguration.class);
            app.refresh();
            var pool = app.getBean(DruidDataSource.class);
            Support.rollBack(() -> {
                try (DruidPooledConnection connection = pool.getConnection()) {
                    rows.insert(connection, "undone");
                }
            });
            Support.ACCEDE.transaction("druid", () -> {
                try (DruidPooledConnection connection = pool.getConnection(1_000)) {
                    rows.insert(connection, "kept");
                    assertFalse(connection.isAbandonded());
                }
            });
            assertEquals(0, own.getActiveCount());
            rows.expect("kept");
        }
    }
}
