import static org.junit.jupiter.api.Assertions.assertSame;

import accede.XidContext;
import accede.XidDataSource;
import accede.spring.AccedeAutoConfiguration;
import java.util.Map;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;
import org.springframework.core.env.MapPropertySource;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;
import org.springframework.jdbc.datasource.LazyConnectionDataSourceProxy;
import org.springframework.jdbc.datasource.lookup.AbstractRoutingDataSource;
import org.springframework.web.context.request.RequestScope;

class DataSourcesTest {
    private static AnnotationConfigApplicationContext start(DataSource source, String outside) {
        return start(outside, app -> app.registerBean("reports", DataSource.class, () -> source));
    }

    private static AnnotationConfigApplicationContext start(
            String outside, Consumer<AnnotationConfigApplicationContext> addBeans) {
        var app = new AnnotationConfigApplicationContext();
        app.getEnvironment().getPropertySources()
                .addFirst(new MapPropertySource("test", Map.of("accede.outside-data-sources", outside)));
        app.register(AccedeAutoConfiguration.class);
        addBeans.accept(app);
        app.refresh();
        return app;
    }

    /** A server has the request scope, and no test framework on its stack. */
    private static AnnotationConfigApplicationContext startServer(DataSource source, String outside) throws Exception {
        return Support.inNewThread(() -> start(outside, app -> {
            app.getBeanFactory().registerScope("request", new RequestScope());
            app.registerBean("reports", DataSource.class, () -> source);
        }));
    }

    @Test
    void databaseThatCannotJoinFailsTheStartOfAServerUnlessItIsNamed() throws Exception {
        for (DataSource source : new DataSource[] {Customers.mariaDb(), Customers.driver("ACCEDE_TEST_DIRECT_URL")}) {
            Support.assertFails("accede.outside-data-sources=reports", () -> startServer(source, ""));
            try (var app = startServer(source, "reports")) {
                assertSame(source, app.getBean("reports"));
            }
        }
    }

    @Test
    void batchJobStartsWithADatabaseThatCannotJoinAndFailsOnlyUnderAnXid() throws Exception {
        var embedded = new DriverManagerDataSource("jdbc:h2:mem:batch");
        for (DataSource source : new DataSource[] {embedded, Customers.driver("ACCEDE_TEST_DIRECT_URL")}) {
            try (var app = Support.inNewThread(() -> start(source, ""))) {
                var jdbc = new JdbcTemplate(app.getBean(DataSource.class));
                jdbc.execute("SELECT 1");
                Support.rollBack(() -> Support.assertSqlState("0A000", () -> jdbc.execute("DELETE FROM customer")));
            }
        }
    }

    @Test
    void routersMemberThatCannotJoinFailsOnlyUnderAnXid() throws Exception {
        var member = new AtomicReference<>("shop");
        var router = new AbstractRoutingDataSource() {
            @Override
            protected Object determineCurrentLookupKey() {
                return member.get();
            }
        };
        try (var rows = new Customers(1, true)) {
            var audit = new DriverManagerDataSource("jdbc:h2:mem:");
            router.setTargetDataSources(Map.of("shop", rows.pool, "audit", audit));
            try (var app = startServer(router, "")) {
                var jdbc = new JdbcTemplate(app.getBean(DataSource.class));
                Support.rollBack(() -> jdbc.update(Customers.INSERT, rows.email("undone")));
                member.set("audit");
                XidContext.local(() -> jdbc.execute("CREATE TABLE log AS SELECT 1 AS id"));
                Support.rollBack(() -> Support.assertSqlState("0A000", () -> jdbc.execute("SELECT 1")));
            }
            rows.expect();
        }
    }

    @Test
    void applicationsOwnWrappersKeepWorking() throws Exception {
        try (var rows = new Customers(1, true); var app = start("", beans -> {
            beans.registerBean("pool", DataSource.class, () -> rows.pool);
            beans.registerBean("own", DataSource.class, () -> new XidDataSource((DataSource) beans.getBean("pool")));
            beans.registerBean("lazy", DataSource.class,
                    () -> new LazyConnectionDataSourceProxy((DataSource) beans.getBean("pool")));
        })) {
            for (String name : new String[] {"own", "lazy"}) {
                var jdbc = new JdbcTemplate(app.getBean(name, DataSource.class));
                Support.rollBack(() -> jdbc.update(Customers.INSERT, rows.email("undone")));
                Support.ACCEDE.transaction(name, () -> jdbc.update(Customers.INSERT, rows.email(name)));
            }
            assertSame(LazyConnectionDataSourceProxy.class, app.getBean("lazy").getClass());
            rows.expect("own", "lazy");
        }
    }
}
