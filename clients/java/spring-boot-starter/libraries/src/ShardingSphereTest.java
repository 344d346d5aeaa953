import static org.junit.jupiter.api.Assertions.assertThrows;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import org.springframework.jdbc.core.JdbcTemplate;
import store.Store;

class ShardingSphereTest {
    private static final String DRIVER = "driver-class-name=org.apache.shardingsphere.driver.ShardingSphereDriver";
    private static final String INSERT = "INSERT INTO product (name) VALUES ('tea')";

    @TempDir
    Path folder;

    private String url(String variable) throws IOException {
        ProductTable.empty();
        return "url=jdbc:shardingsphere:absolutepath:" + Files.writeString(folder.resolve("shards.yaml"), """
                dataSources:
                  shard:
                    dataSourceClassName: com.zaxxer.hikari.HikariDataSource
                    jdbcUrl: %s
                    username: %s
                    maximumPoolSize: 2
                rules:
                - !SINGLE
                  tables: [shard.product]
                """.formatted(Items.Driver.MYSQL.url(variable), variable.equals(Items.PROXY) ? "app" : "root"));
    }

    @Test
    void theStartFailsAndNamesIt() throws Exception {
        var builder = Store.builder("spring.datasource.dynamic.enabled=false", "spring.datasource." + DRIVER,
                "spring.datasource." + url(Items.PROXY));
        Support.assertContains("ShardingSphere-JDBC is not supported",
                assertThrows(IllegalStateException.class, builder::run).getMessage());
    }

    @Test
    void itWorksIfItIsNamedAsOutside() throws Exception {
        try (var app = Store.builder("spring.datasource.dynamic.enabled=false", "spring.datasource." + DRIVER,
                "spring.datasource." + url(Items.DIRECT), "accede.outside-data-sources=dataSource").run()) {
            Support.rollBack(() -> app.getBean(JdbcTemplate.class).update(INSERT));
            ProductTable.expect("tea");
        }
    }

    @Test
    void asAMemberOfARouterItRefusesOnlyWorkUnderAnXid() throws Exception {
        String member = "spring.datasource.dynamic.datasource.";
        try (var app = Store.builder(member + "master.url=" + Items.Driver.MYSQL.url(Items.PROXY),
                member + "shards." + DRIVER, member + "shards." + url(Items.DIRECT),
                member + "shards.type=com.zaxxer.hikari.HikariDataSource").run()) {
            var store = app.getBean(Store.class);
            var jdbc = app.getBean(JdbcTemplate.class);
            store.on("shards", () -> {
                jdbc.update(INSERT);
                var error = assertThrows(Exception.class, () -> store.globally(() -> jdbc.update(INSERT)));
                Support.assertContains("ShardingSphere-JDBC cannot join", error.getCause().getMessage());
            });
            ProductTable.expect("tea");
        }
    }
}
