import accede.XidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import java.net.URI;
import javax.sql.DataSource;

/** The connection pool of a service. */
final class Database {
    private Database() {
    }

    /** Opens DATABASE_URL, or else the default. JDBC takes the user and password separately from the URL. */
    static DataSource open(String defaultUrl) {
        var url = URI.create(System.getenv().getOrDefault("DATABASE_URL", defaultUrl));
        var pool = new HikariDataSource();
        pool.setJdbcUrl(url.toString().replaceFirst("^\\w+://([^/]*@)?", "jdbc:postgresql://"));
        if (url.getUserInfo() != null) {
            String[] login = url.getUserInfo().split(":", 2);
            pool.setUsername(login[0]);
            pool.setPassword(login.length > 1 ? login[1] : System.getenv("PGPASSWORD"));
        }
        return new XidDataSource(pool);
    }
}
