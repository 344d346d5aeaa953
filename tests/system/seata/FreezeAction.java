import java.sql.SQLException;
import org.apache.seata.rm.tcc.api.*;

@LocalTCC
public interface FreezeAction extends Service.Action {
    @TwoPhaseBusinessAction(name = "freeze")
    boolean freeze(BusinessActionContext context, @BusinessActionContextParameter(paramName = "amount") String amount);

    boolean commit(BusinessActionContext context) throws SQLException;

    boolean rollback(BusinessActionContext context) throws SQLException;
}
