import accede.Action;
import com.alibaba.druid.pool.DruidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.SQLException;
import javax.sql.DataSource;
import org.apache.commons.dbcp2.BasicDataSource;

/** A pool of one of the kinds that get a gate. */
record TestPool(DataSource source, Action<SQLException> closer) implements AutoCloseable {
    static TestPool open(String kind, String url, int size) {
        switch (kind) {
            case "HikariCP" -> {
                var pool = new HikariDataSource();
                pool.setJdbcUrl(url);
                pool.setMaximumPoolSize(size);
                return new TestPool(pool, pool::close);
            }
            case "Tomcat JDBC" -> {
                var pool = new org.apache.tomcat.jdbc.pool.DataSource();
                pool.setUrl(url);
                pool.setDriverClassName(url.contains("mariadb") ? "org.mariadb.jdbc.Driver" : "org.postgresql.Driver");
                pool.setMaxActive(size);
                pool.setMaxIdle(size);
                pool.setMinIdle(0);
                pool.setInitialSize(0);
                return new TestPool(pool, pool::close);
            }
            case "DBCP2" -> {
                var pool = new BasicDataSource();
                pool.setUrl(url);
                pool.setMaxTotal(size);
                return new TestPool(pool, pool::close);
            }
            default -> {
                var pool = new DruidDataSource();
                pool.setTestWhileIdle(false);
                pool.setUrl(url);
                pool.setMaxActive(size);
                return new TestPool(pool, pool::close);
            }
        }
    }

    @Override
    public void close() throws SQLException {
        closer.run();
    }
}
