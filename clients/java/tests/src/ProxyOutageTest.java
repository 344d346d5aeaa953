import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.Action;
import accede.XidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import java.net.URI;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** Code that catches the errors of its connection to the proxy. */
class ProxyOutageTest {
    private static final String WRITE = "DELETE FROM balance WHERE 1 = 0";
    private static final String READ = "SELECT count(*) FROM balance";

    private static void run(Connection connection, String sql) throws SQLException {
        try (var statement = connection.prepareStatement(sql)) {
            statement.execute();
        }
    }

    private static Action<Exception> catching(Action<Exception> action) {
        return () -> assertThrows(SQLException.class, action::run);
    }

    private static Action<Exception> writingWhenStale(Connection connection, Cable cable) {
        return catching(() -> {
            cable.cut();
            try (connection) {
                run(connection, WRITE);
            }
        });
    }

    @ParameterizedTest
    @ValueSource(strings = {"POSTGRESQL", "MYSQL", "MARIADB_PREPARED"})
    void brokenConnectionRollsBackIfItMayHaveLostAWrite(String driver) throws Exception {
        boolean isPostgreSql = driver.equals("POSTGRESQL");
        String url = isPostgreSql ? Customers.proxyUrl() : Items.Driver.valueOf(driver).url(Items.PROXY);
        int port = URI.create(url.substring("jdbc:".length())).getPort();
        try (var cable = new Cable(port); var pool = new HikariDataSource()) {
            pool.setJdbcUrl(url.replace(":" + port, ":" + cable.port()));
            pool.setMaximumPoolSize(1);
            var source = new XidDataSource(pool);
            Support.assertRollsBack("lost its connection", catching(() -> {
                try (var connection = source.getConnection(); var write = connection.prepareStatement(WRITE)) {
                    cable.cut();
                    write.execute();
                }
            }));
            Support.assertRollsBack("lost its connection", catching(() -> {
                try (var connection = source.getConnection()) {
                    connection.setAutoCommit(false);
                    run(connection, WRITE);
                    cable.cut();
                    connection.rollback();
                }
            }));
            Support.ACCEDE.transaction("only reads", catching(() -> {
                try (var connection = source.getConnection()) {
                    connection.setAutoCommit(false);
                    run(connection, READ);
                    cable.cut();
                    run(connection, READ);
                }
            }));
            Support.assertRollsBack("was not repeated", writingWhenStale(source.getConnection(), cable));
            Action<Exception> firstAttempt = writingWhenStale(source.getConnection(), cable);
            Support.ACCEDE.transaction("replaces it", () -> {
                firstAttempt.run();
                try (var fresh = source.getConnection()) {
                    run(fresh, WRITE);
                }
            });
        }
    }

    @Test
    void proxyThatTakesNoConnectionRollsBack() throws Exception {
        var driver = Customers.proxy();
        var source = new XidDataSource(driver);
        try (var cable = new Cable(driver.getPortNumbers()[0])) {
            driver.setPortNumbers(new int[] {cable.port()});
            source.getConnection().close();
        }
        Support.assertRollsBack("was not repeated", catching(source::getConnection));
    }

    @Test
    void poolerInFrontOfTheProxyIsRefused() {
        var source = new XidDataSource(Customers.driver("ACCEDE_TEST_POOLER_URL"));
        Support.assertContains("--behind-pooler",
                assertThrows(SQLFeatureNotSupportedException.class, source::getConnection).getMessage());
    }
}
