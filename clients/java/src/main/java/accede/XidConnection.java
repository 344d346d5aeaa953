package accede;

import java.lang.reflect.Method;
import java.sql.Connection;
import java.sql.DatabaseMetaData;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;

/** Wraps a connection and its statements, and passes the calls that concern transactions to their {@link Checkout}. */
final class XidConnection extends Forwarder {
    private final Checkout checkout;
    /** The wrapped connection, if this forwards to one of its statements or to its metadata. */
    private final Connection owner;
    /** Null unless this forwards to a statement. */
    private final Statement statement;
    /** The text of a prepared statement, or null. */
    private final String prepared;
    /** Whether this forwards to a statement whose rows can write, which no wrapper sees. */
    private final boolean isUpdatable;
    private final PendingBatch batch = new PendingBatch();

    private XidConnection(Object target, Checkout checkout, Connection owner, String prepared) throws SQLException {
        super(target);
        this.checkout = checkout;
        this.owner = owner;
        this.prepared = prepared;
        statement = target instanceof Statement own ? own : null;
        isUpdatable = statement != null && statement.getResultSetConcurrency() == ResultSet.CONCUR_UPDATABLE;
    }

    static Connection wrap(Connection connection, Checkout checkout) throws SQLException {
        // For what bypasses the wrapper, such as metadata queries and large objects.
        checkout.join();
        checkout.noteBegin();
        return new XidConnection(connection, checkout, null, null).as(Connection.class);
    }

    @Override
    Object handle(Object wrapper, Method method, Object[] arguments) throws Throwable {
        String name = method.getName();
        if (name.equals("unwrap") && ((Class<?>) arguments[0]).isInstance(wrapper)) {
            return wrapper;
        }
        if ((name.equals("isWrapperFor") || name.equals("unwrap")) && arguments[0] == Checkout.class) {
            return name.equals("unwrap") ? checkout : Boolean.TRUE;
        }
        if (statement != null) {
            batch.before(name, statement);
        }
        Object result = route(name, arguments, () -> forward(method, arguments));
        Class<?> type = method.getReturnType();
        if (Statement.class.isAssignableFrom(type) || type == DatabaseMetaData.class) {
            String sql = name.startsWith("prepare") ? (String) arguments[0] : null;
            return new XidConnection(result, checkout, (Connection) wrapper, sql).as(type);
        }
        return name.equals("getConnection") ? owner : result;
    }

    private Object route(String name, Object[] arguments, Checkout.Call call) throws Throwable {
        // The driver's own interfaces can write too, for example with COPY.
        if (name.equals("unwrap")) {
            return checkout.execute(null, null, call);
        }
        if (name.startsWith("execute")) {
            String sql = arguments == null ? prepared : (String) arguments[0];
            return checkout.execute(isUpdatable ? null : sql, statement, call);
        }
        if (name.equals("addBatch")) {
            checkout.noteBatch();
        }
        if (owner != null) {
            return call.run();
        }
        return switch (name) {
            case "commit" -> checkout.commit(call);
            case "setAutoCommit" -> checkout.setAutoCommit((boolean) arguments[0], call);
            case "rollback" -> arguments == null ? checkout.rollBack(call) : checkout.rollBackTo(arguments[0], call);
            case "setSavepoint" -> checkout.setSavepoint(arguments == null ? null : (String) arguments[0], call);
            case "close" -> checkout.close(call);
            case "abort" -> checkout.giveBack(call);
            case "prepareStatement", "prepareCall" -> checkout.prepare((String) arguments[0], call);
            case "createStatement" -> checkout.prepare(null, call);
            default -> call.run();
        };
    }
}
