import java.sql.SQLException;
import java.util.concurrent.locks.LockSupport;
import org.apache.seata.rm.tcc.api.*;

/** A TCC action whose try produces data that phase two needs. */
public class Freeze implements FreezeAction {
    public void start(String amount) throws SQLException {
        ((FreezeAction) Service.spring.getBean("Freeze")).freeze(null, amount);
    }

    public boolean freeze(BusinessActionContext context, @BusinessActionContextParameter(paramName = "amount") String amount) {
        try {
            context.getClass().getMethod("addActionContext", String.class, Object.class).invoke(context, "receipt", "r7");
        } catch (ReflectiveOperationException missing) {
            // Version 1.4 cannot do this.
        }
        return true;
    }

    public boolean commit(BusinessActionContext context) throws SQLException {
        return finish("confirm", context);
    }

    public boolean rollback(BusinessActionContext context) throws SQLException {
        return finish("cancel", context);
    }

    static boolean finish(String how, BusinessActionContext context) throws SQLException {
        // Long enough to be overtaken, if phase two ran side by side.
        if ("slow".equals(context.getActionContext("amount"))) LockSupport.parkNanos(300_000_000);
        // Longer than a client waits for a frame before it disconnects.
        if ("idle".equals(context.getActionContext("amount"))) LockSupport.parkNanos(17_000_000_000L);
        Service.note(how + " " + context.getActionContext("amount") + " " + context.getActionContext("receipt"));
        return true;
    }
}
