package accede;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.List;
import java.util.Properties;
import java.util.regex.Pattern;
import java.util.stream.Stream;

/** What JDBC does not say about Connector/J and MariaDB Connector/J. The library is compiled without either. */
final class MySqlDrivers {
    private static final List<Class<?>> CONNECTIONS =
            Stream.of("com.mysql.cj.jdbc.JdbcConnection", "org.mariadb.jdbc.Connection")
                    .flatMap(MySqlDrivers::load).toList();
    /** A mode before the hosts, as in {@code jdbc:mariadb:sequential://}. */
    private static final Pattern FAILOVER = Pattern.compile("jdbc:\\w+:[\\w-]+:");

    private MySqlDrivers() {
    }

    static Stream<Class<?>> load(String name) {
        try {
            return Stream.of(Class.forName(name, false, MySqlDrivers.class.getClassLoader()));
        } catch (ClassNotFoundException absent) {
            return Stream.empty();
        }
    }

    /** Returns the scheme of JDBC URLs that a driver on the class path takes. */
    static String scheme() {
        return CONNECTIONS.size() == 1 && isMariaDb(CONNECTIONS.get(0)) ? "mariadb" : "mysql";
    }

    private static boolean isMariaDb(Class<?> connection) {
        return connection.getName().startsWith("org.mariadb.");
    }

    /** Returns the driver's own connection, which stays the same object whichever pool wraps it. */
    static Connection unwrap(Connection connection) throws SQLException {
        for (Class<?> type : CONNECTIONS) {
            if (connection.isWrapperFor(type)) {
                return (Connection) connection.unwrap(type);
            }
        }
        throw new SQLFeatureNotSupportedException("the driver " + connection.getMetaData().getDriverName() + " cannot"
                + " join a global transaction; use Connector/J 8 or MariaDB Connector/J 3, or a later version",
                ProxySession.REFUSED);
    }

    /** Refuses a connection that can replace its session in the middle of a call. */
    static void refuseReconnecting(Connection physical) throws SQLException {
        boolean reconnects = isMariaDb(physical.getClass())
                ? FAILOVER.matcher(physical.getMetaData().getURL()).lookingAt() : connectorReconnects(physical);
        if (reconnects) {
            throw new SQLFeatureNotSupportedException("the driver would reconnect by itself, and then write without"
                    + " the XID; give its URL one host and no failover mode, remove autoReconnect and"
                    + " autoReconnectForPools, and let the pool replace broken connections", ProxySession.REFUSED);
        }
    }

    private static boolean connectorReconnects(Connection physical) throws SQLException {
        // The other classes switch between several hosts.
        if (!physical.getClass().getName().equals("com.mysql.cj.jdbc.ConnectionImpl")) {
            return true;
        }
        try {
            var settings = (Properties) physical.getClass().getMethod("getProperties").invoke(physical);
            return Stream.of("autoReconnect", "autoReconnectForPools")
                    .anyMatch(name -> settings.getProperty(name, "").matches("(?i)true|yes"));
        } catch (ReflectiveOperationException error) {
            throw new SQLFeatureNotSupportedException("accede-client does not support this version of Connector/J",
                    ProxySession.REFUSED, error);
        }
    }
}
