import java.sql.SQLException;
import java.util.Collections;
import java.util.HashMap;
import org.apache.seata.core.context.RootContext;
import org.apache.seata.saga.engine.config.DbStateMachineConfig;
import org.apache.seata.saga.engine.impl.ProcessCtrlStateMachineEngine;
import org.apache.seata.saga.rm.StateMachineEngineHolder;
import org.apache.seata.saga.statelang.domain.StateMachineInstance;
import org.springframework.context.support.GenericApplicationContext;

/**
 * A service with Seata's state machine engine. Each line of its input is the name of a machine and a fault
 * for its second state: "refuse", "flaky", "die" or "none". Its argument is a JDBC URL.
 */
public class Machine {
    static boolean mayDie, hasFailed;

    /** Starts one run for each line of input. */
    public static void main(String[] urls) throws Exception {
        Service.plain = Service.pool(urls[0]);
        GenericApplicationContext spring = new GenericApplicationContext();
        spring.getBeanFactory().registerSingleton("trip", new Machine());
        spring.refresh();

        DbStateMachineConfig config = new DbStateMachineConfig();
        config.setApplicationContext(spring);
        config.setDataSource(Service.plain);
        config.setApplicationId(Service.APPLICATION);
        config.setTxServiceGroup("shop");
        config.setResources(new String[] {"classpath*:trip-*.json"});
        config.setTransOperationTimeout(Integer.parseInt(System.getenv("TIMEOUT_MS")));
        config.setServiceInvokeTimeout(1_000);
        config.setSagaBranchRegisterEnable(System.getenv().containsKey("REGISTERS_STATES"));
        ProcessCtrlStateMachineEngine engine = new ProcessCtrlStateMachineEngine();
        engine.setStateMachineConfig(config);
        StateMachineEngineHolder.setStateMachineEngine(engine);
        config.afterPropertiesSet();

        System.out.println("> ok");
        for (String line; (line = Service.INPUT.readLine()) != null; ) {
            String[] words = line.split(" ");
            mayDie = true;
            hasFailed = false;
            HashMap<String, Object> input = new HashMap<>(Collections.singletonMap("fault", words[1]));
            StateMachineInstance run = engine.start(words[0], null, input);
            mayDie = false;
            System.out.println("> ok " + run.getId());
        }
        Runtime.getRuntime().halt(0);
    }

    /** A forward step, which fails as `fault` says. */
    public boolean book(String what, String fault) throws SQLException {
        if (fault.equals("die") && mayDie) {
            System.out.println("> ok " + RootContext.getXID());
            Runtime.getRuntime().halt(0);
        }
        if (fault.equals("refuse")) {
            throw new IllegalStateException("sold out");
        }
        if (fault.equals("flaky") && !hasFailed) {
            hasFailed = true;
            throw new UnsupportedOperationException("not now");
        }
        Service.note("book " + what);
        return true;
    }

    /** Its compensation. */
    public boolean cancel(String what) throws SQLException {
        Service.note("cancel " + what);
        return true;
    }
}
