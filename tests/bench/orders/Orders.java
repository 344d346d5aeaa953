import com.alibaba.druid.pool.DruidDataSource;
import com.fasterxml.jackson.databind.JsonNode;
import com.sun.net.httpserver.HttpServer;
import java.io.InputStream;
import java.io.OutputStream;
import java.net.HttpURLConnection;
import java.net.InetSocketAddress;
import java.net.URI;
import java.nio.charset.StandardCharsets;
import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.Executors;
import javax.sql.DataSource;
import org.apache.seata.core.context.RootContext;
import org.apache.seata.core.model.GlobalStatus;
import org.apache.seata.rm.RMClient;
import org.apache.seata.rm.datasource.DataSourceProxy;
import org.apache.seata.tm.TMClient;
import org.apache.seata.tm.api.GlobalTransaction;
import org.apache.seata.tm.api.GlobalTransactionContext;

/**
 * The benchmark's services in Java. They use Seata's AT, or plain SQL if COORDINATOR is empty.
 * They call each other over HTTP but share a JVM: four would need many minutes to compile on a small machine.
 *
 * <pre>
 * Orders COORDINATOR FRONT_PORT STOCK_URL,ORDER_URL,ACCOUNT_URL [SERVICE_PORT JDBC_URL]...
 * </pre>
 */
final class Orders {
    private static final int CONNECTIONS = 32;
    private static final int TIMEOUT_MS = 20_000;
    private static final int REFUSED = 409;
    private static final int INVALID = 422;

    private Orders() {
    }

    public static void main(String[] arguments) throws Exception {
        boolean isAtomic = !arguments[0].isEmpty();
        if (isAtomic) {
            System.setProperty("service.default.grouplist", arguments[0]);
            TMClient.init("orders", "shop");
            RMClient.init("orders", "shop");
        }
        for (int at = 3; at < arguments.length; at += 2) {
            serve(arguments[at], service(isAtomic, arguments[at + 1]));
        }
        serve(arguments[1], front(isAtomic, arguments[2].split(",")));
    }

    private static void serve(String port, Shop.Handler handler) throws Exception {
        HttpServer server = HttpServer.create(new InetSocketAddress("127.0.0.1", Integer.parseInt(port)), 1024);
        server.createContext("/", exchange -> Shop.serve(exchange, handler));
        server.setExecutor(Executors.newCachedThreadPool());
        server.start();
    }

    private static Shop.Handler front(boolean isAtomic, String[] services) {
        if (!isAtomic) {
            return order -> callAll(order, services);
        }
        return order -> {
            GlobalTransaction transaction = GlobalTransactionContext.createNew();
            transaction.begin(TIMEOUT_MS, "order");
            try {
                callAll(order, services);
            } catch (Exception error) {
                transaction.rollback();
                throw error;
            }
            transaction.commit();
            if (transaction.getLocalStatus() != GlobalStatus.Committed) {
                throw new IllegalStateException("the transaction has status " + transaction.getLocalStatus());
            }
            return true;
        };
    }

    private static boolean callAll(JsonNode order, String[] services) throws Exception {
        for (JsonNode call : order.get("calls")) {
            URI service = URI.create(services[call.get("service").asInt()]);
            HttpURLConnection request = (HttpURLConnection) service.toURL().openConnection();
            request.setDoOutput(true);
            if (RootContext.getXID() != null) {
                request.setRequestProperty(RootContext.KEY_XID, RootContext.getXID());
            }
            try (OutputStream body = request.getOutputStream()) {
                body.write(Shop.JSON.writeValueAsBytes(call.get("statements")));
            }
            int status = request.getResponseCode();
            try (InputStream body = status == 200 ? request.getInputStream() : request.getErrorStream()) {
                String text = new String(body.readAllBytes(), StandardCharsets.UTF_8);
                if (status != 200) {
                    throw new Shop.Refusal(status, text);
                }
            }
        }
        return true;
    }

    private static Shop.Handler service(boolean isAtomic, String url) throws Exception {
        List<String> sql;
        try (InputStream file = Orders.class.getResourceAsStream("statements.sql")) {
            sql = new String(file.readAllBytes(), StandardCharsets.UTF_8).lines().toList();
        }
        DruidDataSource pool = new DruidDataSource();
        pool.setUrl(url);
        pool.setMaxActive(CONNECTIONS);
        pool.setTestWhileIdle(false);
        DataSource database = isAtomic ? new DataSourceProxy(pool) : pool;
        return statements -> {
            try (Connection connection = database.getConnection()) {
                connection.setAutoCommit(false);
                try {
                    for (JsonNode statement : statements) {
                        run(connection, sql.get(statement.get("sql").asInt()), statement.get("values"));
                        if (statement.get("commits").asBoolean()) {
                            connection.commit();
                        }
                    }
                    connection.commit();
                    return true;
                } catch (Exception error) {
                    connection.rollback();
                    throw error instanceof SQLException ? new Shop.Refusal(REFUSED, error.toString()) : error;
                }
            }
        };
    }

    private static void run(Connection connection, String sql, JsonNode values) throws Exception {
        try (PreparedStatement statement = connection.prepareStatement(sql)) {
            for (int at = 0; at < values.size(); at++) {
                statement.setLong(at + 1, values.get(at).asLong());
            }
            if (!(statement.execute() ? statement.getResultSet().next() : statement.getUpdateCount() > 0)) {
                throw new Shop.Refusal(INVALID, "no such row");
            }
        }
    }
}
