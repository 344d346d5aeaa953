import static org.junit.jupiter.api.Assertions.assertEquals;

import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.jdbc.datasource.DriverManagerDataSource;

/** The table of {@link store.Product} on MySQL or MariaDB, without the proxy. */
final class ProductTable {
    static final JdbcTemplate DIRECT =
            new JdbcTemplate(new DriverManagerDataSource(Items.Driver.MARIADB.url(Items.DIRECT)));

    private ProductTable() {
    }

    static void empty() {
        DIRECT.execute("CREATE TABLE IF NOT EXISTS product (id bigint AUTO_INCREMENT PRIMARY KEY, name varchar(50))");
        DIRECT.execute("DELETE FROM product");
    }

    /** A rollback has restored the rows before it returns. */
    static void expect(String names) {
        assertEquals(names,
                String.join(" ", DIRECT.queryForList("SELECT name FROM product ORDER BY name", String.class)));
    }
}
