import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.XidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import java.net.URI;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.UUID;

/** The table of one test on MySQL or MariaDB, and its pool of connections. */
final class Items implements AutoCloseable {
    static final String PROXY = "ACCEDE_TEST_MYSQL_PROXY_URL";
    static final String DIRECT = "ACCEDE_TEST_MYSQL_DIRECT_URL";
    static final String INSERT = "INSERT INTO item (name) VALUES (?)";

    /** Each driver, with statements that are prepared by itself or by the server. */
    enum Driver {
        MYSQL("mysql", "rewriteBatchedStatements=true"),
        MYSQL_PREPARED("mysql", "useServerPrepStmts=true&cachePrepStmts=true"),
        MARIADB("mariadb", "sslMode=disable&useServerPrepStmts=false"),
        MARIADB_PREPARED("mariadb", "sslMode=disable&useServerPrepStmts=true");

        private final String scheme;
        private final String parameters;

        Driver(String scheme, String parameters) {
            this.scheme = scheme;
            this.parameters = parameters;
        }

        String url(String variable) {
            var url = URI.create(Support.variable(variable));
            return "jdbc:" + scheme + "://" + url.getHost() + ":" + url.getPort() + url.getPath() + "?user="
                    + url.getUserInfo().replace(":", "&password=") + "&allowPublicKeyRetrieval=true&" + parameters;
        }
    }

    final HikariDataSource pool = new HikariDataSource();
    final XidDataSource source = new XidDataSource(pool);
    final String table = "item_" + UUID.randomUUID().toString().substring(24);
    private final Connection direct;

    Items(Driver driver, String variable, int connections) throws SQLException {
        pool.setJdbcUrl(driver.url(variable));
        pool.setMaximumPoolSize(connections);
        direct = DriverManager.getConnection(Driver.MARIADB.url(variable.equals(PROXY) ? DIRECT : variable));
        directly("CREATE TABLE item (id int AUTO_INCREMENT PRIMARY KEY, name varchar(50) NOT NULL UNIQUE)");
    }

    String sql(String text) {
        return text.replace("item", table);
    }

    /** Returns the first value, or null if the statement has no rows. */
    String run(Connection connection, String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            var rows = statement.execute(sql(sql)) ? statement.getResultSet() : null;
            return rows != null && rows.next() ? rows.getString(1) : null;
        }
    }

    String run(String sql) throws SQLException {
        try (var connection = source.getConnection()) {
            return run(connection, sql);
        }
    }

    String directly(String sql) throws SQLException {
        return run(direct, sql);
    }

    void add(Connection connection, String name) throws SQLException {
        try (var insert = connection.prepareStatement(sql(INSERT))) {
            insert.setString(1, name);
            insert.executeUpdate();
        }
    }

    void add(String name) throws SQLException {
        try (var connection = source.getConnection()) {
            add(connection, name);
        }
    }

    Connection begin() throws SQLException {
        var connection = source.getConnection();
        connection.setAutoCommit(false);
        return connection;
    }

    /** Takes the names in their order, and waits until the rollbacks have removed any others. */
    void expect(String names) throws Exception {
        String query = "SELECT coalesce(group_concat(name ORDER BY name SEPARATOR ' '), '') FROM item";
        Support.await("the rows are undone", () -> directly(query).length() <= names.length());
        assertEquals(names, directly(query));
    }

    @Override
    public void close() throws SQLException {
        pool.close();
        direct.close();
    }
}
