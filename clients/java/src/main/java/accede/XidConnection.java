package accede;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;

/** Wraps a connection and its statements, so that each statement joins the transaction of the thread that runs it. */
final class XidConnection extends Forwarder {
    private final Connection connection;
    /** The wrapped connection, if this forwards to one of its statements. */
    private final Connection owner;

    private XidConnection(Object target, Connection connection, Connection owner) {
        super(target);
        this.connection = connection;
        this.owner = owner;
    }

    static Connection wrap(Connection connection) throws SQLException {
        try {
            // For what bypasses the wrapper, such as metadata queries and large objects.
            ProxySession.join(connection);
        } catch (SQLException error) {
            try (connection) {
                throw error;
            }
        }
        return new XidConnection(connection, connection, null).as(Connection.class);
    }

    @Override
    Object handle(Object wrapper, Method method, Object[] arguments) throws Throwable {
        String name = method.getName();
        if (name.equals("unwrap") && ((Class<?>) arguments[0]).isInstance(wrapper)) {
            return wrapper;
        }
        // HikariCP closes a connection after the proxy's refusal (0A000), which rolls back. If this call failed too,
        // Spring would report that failure instead of the refusal.
        if (name.equals("rollback") && arguments == null && connection.isClosed()) {
            return null;
        }
        // The driver's own interfaces can write too, for example with COPY.
        if (name.startsWith("execute") || name.equals("unwrap")) {
            ProxySession.join(connection);
        } else if (name.equals("close") && owner == null) {
            leave();
        }
        Object result = forward(method, arguments);
        if (Statement.class.isAssignableFrom(method.getReturnType())) {
            return new XidConnection(result, connection, (Connection) wrapper).as(method.getReturnType());
        }
        return name.equals("getConnection") ? owner : result;
    }

    /** Keeps the XID from code that takes connections from the same pool without the wrapper. */
    private void leave() {
        try {
            XidContext.suspend(() -> ProxySession.join(connection));
        } catch (SQLException broken) {
            // The work is done, and the connection must still be closed. Its next user sets the XID again.
        }
    }
}
