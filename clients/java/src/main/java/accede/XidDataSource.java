package accede;

import java.io.Closeable;
import java.io.IOException;
import java.io.PrintWriter;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLFeatureNotSupportedException;
import java.util.Objects;
import java.util.logging.Logger;
import javax.sql.DataSource;

/**
 * A data source in which each statement joins the transaction of the thread that executes it, even if its connection
 * was obtained before that transaction began. It needs the PostgreSQL JDBC driver, Connector/J or MariaDB Connector/J,
 * connected to {@code accede proxy}. Another kind of database, such as H2, works as usual without an XID, and refuses
 * each statement under one.
 */
public final class XidDataSource implements DataSource, Closeable {
    /** A framework that hands out only the wrapper, never the pool itself. */
    public interface Container {
        /** Whether statements run as in {@link XidContext#job(Work)}, as migrations need. */
        boolean isStarting();

        /** Called in the committing thread after each local commit. */
        void committed();

        /** Whether the current thread's local transaction wraps a test, whose framework will roll it back. */
        default boolean wrapsTest() {
            return false;
        }

        /**
         * Runs the hooks of a local commit, as soon as their statements would no longer join the transaction that has
         * ended. Returns false to have them run when the connection is closed instead.
         */
        default boolean runAfterCommit(Runnable hooks) {
            hooks.run();
            return true;
        }
    }

    private static final String NEEDS_PROXY = "an XidDataSource needs PostgreSQL, MySQL or MariaDB behind accede proxy";

    private final DataSource source;
    private final Container container;
    /** How the refusal of a database that cannot join ends. */
    private final String advice;
    /** Whether an earlier connection has led to the proxy. */
    private volatile boolean isProxied;

    /** Wraps a pool or another data source. */
    public XidDataSource(DataSource source) {
        this(source, null);
    }

    /** Wraps a data source for a framework's integration, such as the Spring Boot starter. */
    public XidDataSource(DataSource source, Container container) {
        this(source, container, NEEDS_PROXY);
        HookedSources.add(this.source);
    }

    private XidDataSource(DataSource source, Container container, String advice) {
        // Two wrappers with different containers would tell the proxy different things.
        this.source = source instanceof XidDataSource wrapper ? wrapper.source : Objects.requireNonNull(source);
        this.container = container;
        this.advice = advice;
    }

    /**
     * For a framework's integration: wraps a data source that is never the default database of idempotency keys, such
     * as a member of a router, or one for migrations.
     *
     * @param advice how the refusal of a statement under an XID ends, if the database is of a kind that cannot join
     */
    public static XidDataSource auxiliary(DataSource source, Container container, String advice) {
        return new XidDataSource(source, container, Objects.requireNonNull(advice));
    }

    @Override
    public Connection getConnection() throws SQLException {
        return checkOut(source::getConnection);
    }

    @Override
    public Connection getConnection(String user, String password) throws SQLException {
        return checkOut(() -> source.getConnection(user, password));
    }

    private Connection checkOut(Work<Connection, SQLException> connect) throws SQLException {
        LateWork late = XidContext.ownScope().late;
        while (true) {
            late.await();
            Runnable leaveGate = Pools.enter(source);
            try {
                Connection connection = connect.run();
                if (!late.mustWait()) {
                    return wrap(connection, leaveGate);
                }
                // The scope has ended during the checkout. A task that waited with a connection could starve the pool.
                connection.close();
                leaveGate.run();
            } catch (Throwable failure) {
                leaveGate.run();
                if (isProxied && failure instanceof SQLException error && ProxyOutage.isShownBy(error)) {
                    ProxyOutage.noteUnsent(XidContext.scope());
                }
                throw failure;
            }
        }
    }

    private Connection wrap(Connection connection, Runnable leaveGate) throws SQLException {
        try {
            String foreign = ProxySession.foreignKind(connection);
            if (foreign == null) {
                var checkout = new Checkout(connection, container, leaveGate);
                isProxied = checkout.isProxied();
                return XidConnection.wrap(connection, checkout);
            }
            // It never waits for a global lock.
            leaveGate.run();
            return ForeignConnection.wrap(connection, foreign + " cannot join a global transaction; " + advice);
        } catch (SQLException error) {
            try (connection) {
                throw error;
            }
        }
    }

    /**
     * Connects, and returns whether the database is PostgreSQL, MySQL or MariaDB behind {@code accede proxy}.
     *
     * @throws SQLFeatureNotSupportedException if the driver or its settings could lose the XID
     */
    public boolean canJoin() throws SQLException {
        try (var connection = source.getConnection()) {
            ShardingSphere.refuse(connection);
            return ProxySession.foreignKind(connection) == null && ProxySession.of(connection).isProxied();
        }
    }

    /** Closes the wrapped data source, if it can be closed. */
    @Override
    public void close() throws IOException {
        HookedSources.remove(source);
        if (source instanceof AutoCloseable pool) {
            try {
                pool.close();
            } catch (Exception error) {
                throw new IOException("cannot close the data source", error);
            }
        }
    }

    @Override
    public <T> T unwrap(Class<T> type) throws SQLException {
        return type.isInstance(this) ? type.cast(this) : source.unwrap(type);
    }

    @Override
    public boolean isWrapperFor(Class<?> type) throws SQLException {
        return type.isInstance(this) || source.isWrapperFor(type);
    }

    @Override
    public PrintWriter getLogWriter() throws SQLException {
        return source.getLogWriter();
    }

    @Override
    public void setLogWriter(PrintWriter writer) throws SQLException {
        source.setLogWriter(writer);
    }

    @Override
    public int getLoginTimeout() throws SQLException {
        return source.getLoginTimeout();
    }

    @Override
    public void setLoginTimeout(int seconds) throws SQLException {
        source.setLoginTimeout(seconds);
    }

    @Override
    public Logger getParentLogger() throws SQLFeatureNotSupportedException {
        return source.getParentLogger();
    }
}
