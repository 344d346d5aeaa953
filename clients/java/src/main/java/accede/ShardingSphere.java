package accede;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;

/**
 * Recognizes ShardingSphere-JDBC, which reports the name of the driver behind it. It cannot join, because it opens the
 * shards' connections itself, and runs statements on them in its own threads.
 */
final class ShardingSphere {
    static final String NAME = "ShardingSphere-JDBC";
    /** Null if the service does not have that library. */
    private static final Class<?> CONNECTION = MySqlDrivers
            .load("org.apache.shardingsphere.driver.jdbc.core.connection.ShardingSphereConnection")
            .findAny().orElse(null);

    private ShardingSphere() {
    }

    static boolean isBehind(Connection connection) throws SQLException {
        return CONNECTION != null && connection.isWrapperFor(CONNECTION);
    }

    static void refuse(Connection connection) throws SQLException {
        if (isBehind(connection)) {
            throw new SQLFeatureNotSupportedException(NAME + " is not supported, because it hides its connections to"
                    + " the shards. Connect it to the databases directly, and change its tables in actions. In Spring"
                    + " Boot, also name it in accede.outside-data-sources", ProxySession.REFUSED);
        }
    }
}
