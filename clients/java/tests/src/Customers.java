import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.XidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import java.net.URI;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.Arrays;
import java.util.Set;
import java.util.TreeSet;
import java.util.UUID;
import org.mariadb.jdbc.MariaDbDataSource;
import org.postgresql.ds.PGSimpleDataSource;

/** The rows of one test, and its pool of connections to the proxy. */
final class Customers implements AutoCloseable {
    static final String INSERT = "INSERT INTO customer (email) VALUES (?)";
    static final String ALLOW_PLAIN_WRITE = "SET LOCAL accede.xid = ''";

    final HikariDataSource pool = new HikariDataSource();
    final XidDataSource source = new XidDataSource(pool);
    private final String prefix = UUID.randomUUID().toString();
    private final String directUrl;

    Customers(int connections, boolean autoCommit) {
        this(connections, autoCommit, "ACCEDE_TEST_PROXY_URL", "ACCEDE_TEST_DIRECT_URL");
    }

    /** Takes the names of the variables that have the URLs. */
    Customers(int connections, boolean autoCommit, String url, String directUrl) {
        this(connections, autoCommit, required(url), directUrl);
    }

    private Customers(int connections, boolean autoCommit, PGSimpleDataSource driver, String directUrl) {
        this.directUrl = directUrl;
        pool.setDataSource(driver);
        pool.setMaximumPoolSize(connections);
        pool.setAutoCommit(autoCommit);
    }

    static Customers held(int connections, boolean autoCommit) {
        return new Customers(connections, autoCommit, "ACCEDE_TEST_HELD_URL", "ACCEDE_TEST_HELD_DIRECT_URL");
    }

    /** Returns rows whose pool has no setting for Accede. Takes a name such as PROXY or HELD. */
    static Customers plain(String name) {
        String direct = name.equals("HELD") ? "ACCEDE_TEST_HELD_DIRECT_URL" : "ACCEDE_TEST_DIRECT_URL";
        return new Customers(2, true, driver("ACCEDE_TEST_" + name + "_URL"), direct);
    }

    static PGSimpleDataSource proxy() {
        return required("ACCEDE_TEST_PROXY_URL");
    }

    static String proxyUrl() {
        var proxy = proxy();
        return proxy.getUrl() + "&user=" + proxy.getUser() + "&password=" + proxy.getPassword();
    }

    static PGSimpleDataSource required(String variable) {
        var proxy = driver(variable);
        proxy.setOptions("-c accede.xid=required");
        return proxy;
    }

    static PGSimpleDataSource driver(String variable) {
        var url = URI.create(Support.variable(variable));
        String[] login = url.getUserInfo().split(":");
        var driver = new PGSimpleDataSource();
        driver.setUrl("jdbc:postgresql://" + url.getHost() + ":" + url.getPort() + url.getPath());
        driver.setUser(login[0]);
        driver.setPassword(login[login.length - 1]);
        return driver;
    }

    static MariaDbDataSource mariaDb() throws SQLException {
        return new MariaDbDataSource(
                Support.variable("ACCEDE_TEST_MARIADB_URL").replace("mysql://root@", "jdbc:mariadb://")
                        + "?user=root&sslMode=disable");
    }

    String email(String name) {
        return prefix + name;
    }

    void insert(Connection connection, String name) throws SQLException {
        try (var statement = connection.prepareStatement(INSERT)) {
            statement.setString(1, email(name));
            statement.executeUpdate();
        }
    }

    void insert(String name) throws SQLException {
        try (var connection = source.getConnection()) {
            insert(connection, name);
            if (!connection.getAutoCommit()) {
                connection.commit();
            }
        }
    }

    /** Waits until the rollbacks have removed every other row, and then compares. */
    void expect(String... names) throws Exception {
        Set<String> expected = new TreeSet<>(Arrays.asList(names));
        Set<String> found = new TreeSet<>();
        try (var direct = driver(directUrl).getConnection();
                var select = direct.prepareStatement("SELECT email FROM customer WHERE starts_with(email, ?)")) {
            select.setString(1, prefix);
            Support.await("the rows are undone", () -> {
                found.clear();
                for (var rows = select.executeQuery(); rows.next();) {
                    found.add(rows.getString(1).substring(prefix.length()));
                }
                return expected.containsAll(found);
            });
        }
        assertEquals(expected, found);
    }

    @Override
    public void close() {
        pool.close();
    }
}
