package accede;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.SQLException;
import java.sql.Statement;

/**
 * Wraps a connection that cannot join a transaction, such as one to H2, and its statements. Under an XID it refuses
 * reads too, because nothing tells them from writes in an unknown dialect.
 */
final class ForeignConnection extends Forwarder {
    private final String refusal;
    /** The wrapped connection, if this forwards to one of its statements or to its metadata. */
    private final Connection owner;

    private ForeignConnection(Object target, String refusal, Connection owner) {
        super(target);
        this.refusal = refusal;
        this.owner = owner;
    }

    static Connection wrap(Connection connection, String refusal) {
        return new ForeignConnection(connection, refusal, null).as(Connection.class);
    }

    @Override
    Object handle(Object wrapper, Method method, Object[] arguments) throws Throwable {
        String name = method.getName();
        if (name.equals("unwrap") && ((Class<?>) arguments[0]).isInstance(wrapper)) {
            return wrapper;
        }
        if ((name.startsWith("execute") || name.equals("unwrap")) && XidContext.awaitScope().xid != null) {
            throw new SQLException(refusal, ProxySession.REFUSED);
        }
        Object result = forward(method, arguments);
        Class<?> type = method.getReturnType();
        if (Statement.class.isAssignableFrom(type) || type == DatabaseMetaData.class) {
            return new ForeignConnection(result, refusal, (Connection) wrapper).as(type);
        }
        return name.equals("getConnection") ? owner : result;
    }
}
