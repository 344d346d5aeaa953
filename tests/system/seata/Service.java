import com.alibaba.druid.pool.DruidDataSource;
import java.io.*;
import java.sql.*;
import java.util.*;
import java.util.concurrent.*;
import javax.sql.DataSource;
import org.apache.seata.core.context.RootContext;
import org.apache.seata.core.model.BranchType;
import org.apache.seata.rm.datasource.DataSourceProxy;
import org.apache.seata.rm.datasource.xa.DataSourceProxyXA;
import org.apache.seata.spring.annotation.*;
import org.springframework.beans.factory.support.BeanDefinitionBuilder;
import org.springframework.context.support.GenericApplicationContext;

/**
 * A Spring service that knows nothing but Seata. It does what the lines of its input say, and answers each
 * with "ok" or "error". Its arguments are the JDBC URLs of a database for AT and one for XA.
 */
public class Service {
    static final BufferedReader INPUT = new BufferedReader(new InputStreamReader(System.in));
    static final String APPLICATION = System.getenv().getOrDefault("APPLICATION", "shop");
    static GenericApplicationContext spring;
    static DataSource plain, at, xa;

    /** A TCC action or a step of a saga. */
    public interface Action {
        void start(String amount) throws SQLException;
    }

    public static void main(String[] urls) throws Exception {
        register(new GenericApplicationContext(), urls);
        start(urls);
    }

    static void start(String[] urls) throws Exception {
        spring.registerBeanDefinition("seata", BeanDefinitionBuilder.rootBeanDefinition(GlobalTransactionScanner.class)
            .addConstructorArgValue(APPLICATION).addConstructorArgValue("shop").getBeanDefinition());
        spring.refresh();
        serve(urls);
    }

    static void register(GenericApplicationContext context, String[] urls) {
        spring = context;
        plain = pool(urls[0]);
        for (String name : Arrays.asList("Service", "Freeze", "Book")) {
            if (Service.class.getResource(name + ".class") != null) {
                spring.registerBeanDefinition(name, BeanDefinitionBuilder.rootBeanDefinition(name).getBeanDefinition());
            }
        }
    }

    static void serve(String[] urls) throws Exception {
        at = new DataSourceProxy(plain);
        xa = new DataSourceProxyXA(pool(urls[1]));
        obey();
    }

    @GlobalTransactional(timeoutMills = 600000)
    public void order() throws Exception {
        obey();
    }

    @GlobalTransactional(timeoutMills = 1)
    public void hurry() throws Exception {
        obey();
    }

    @GlobalTransactional
    public void once(String sql, boolean fails) throws SQLException {
        run(at, sql);
        if (fails) throw new IllegalStateException("sold out");
    }

    /** Several threads at once, so that the library merges requests. Each commit that it hears of leaves a note. */
    static void rush(Service self, String sql) throws InterruptedException {
        ExecutorService threads = Executors.newFixedThreadPool(4);
        for (int number = 0; number < 40; number++) {
            boolean fails = number % 20 == 19;
            threads.submit(() -> {
                self.once(sql, fails);
                note("heard");
                return null;
            });
        }
        threads.shutdown();
        threads.awaitTermination(1, TimeUnit.HOURS);
    }

    @GlobalLock
    public void locked(String sql) throws SQLException {
        run(at, sql);
    }

    /** Until the line "return" or "throw". */
    static void obey() throws Exception {
        System.out.println("> ok " + RootContext.getXID());
        while (true) {
            String line = INPUT.readLine();
            if (line == null) Runtime.getRuntime().halt(0);
            if (line.equals("return")) return;
            if (line.equals("throw")) throw new IllegalStateException("sold out");
            try {
                String[] words = (line + " ").split(" ", 2);
                command(words[0], words[1].trim());
                System.out.println("> ok");
            } catch (Throwable error) {
                StringBuilder all = new StringBuilder("> error");
                for (Throwable cause = error; cause != null; cause = cause.getCause()) all.append(" ").append(cause);
                System.out.println(all.toString().replace('\n', ' '));
            }
        }
    }

    static void command(String verb, String rest) throws Exception {
        Service self = (Service) spring.getBean("Service");
        switch (verb) {
            case "order": self.order(); break;
            case "hurry": self.hurry(); break;
            case "locked": self.locked(rest); break;
            case "rush": rush(self, rest); break;
            case "join": RootContext.bind(rest); break;
            case "leave": RootContext.unbind(); break;
            case "at": run(at, rest); break;
            case "xa": run(xa, rest); break;
            default: ((Action) spring.getBean(verb)).start(rest);
        }
    }

    static void note(String what) throws SQLException {
        run(plain, "INSERT INTO note VALUES ('" + what + "')");
    }

    static void run(DataSource source, String sql) throws SQLException {
        // Seata expects one mode for each process.
        if (source != plain) RootContext.setDefaultBranchType(source == xa ? BranchType.XA : BranchType.AT);
        try (Connection connection = source.getConnection()) {
            connection.setAutoCommit(false);
            try (Statement statement = connection.createStatement()) {
                statement.execute(sql);
                connection.commit();
            } catch (SQLException error) {
                connection.rollback();
                throw error;
            }
        }
    }

    static DataSource pool(String url) {
        DruidDataSource pool = new DruidDataSource();
        pool.setUrl(url);
        pool.setTestWhileIdle(false);
        return pool;
    }
}
