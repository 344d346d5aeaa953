package accede;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.Optional;
import java.util.UUID;

/**
 * Publishes and receives reliable messages in a connection's local transaction. Each method throws
 * {@link MessageException} if the connection is in auto-commit mode, or if the thread is in a global transaction that
 * the connection cannot join.
 */
public final class Messages {
    private Messages() {
    }

    /**
     * Adds a message to the local transaction, and returns its id. Inside a global transaction, the message is sent
     * only if that commits too. On MySQL and MariaDB without the proxy, call this after the write to the row that the
     * key stands for, or the messages of that key may be reordered. With Hibernate, flush first.
     */
    public static UUID publish(Connection connection, Message message) throws SQLException {
        requireTransaction(connection);
        var id = UUID.randomUUID();
        String sql = "INSERT INTO accede_outbox (message_id, topic, ordering_key, headers, body) VALUES ("
                + idPlaceholder(connection) + ", ?, ?, ?, ?)";
        try (var insert = connection.prepareStatement(sql)) {
            insert.setString(1, id.toString());
            insert.setString(2, message.topic);
            insert.setString(3, message.key);
            insert.setString(4, message.headers.isEmpty() ? null : Json.write(message.headers));
            insert.setBytes(5, message.body);
            insert.executeUpdate();
        }
        return id;
    }

    /** Records a message in the handler's transaction, and returns whether it is new. */
    public static boolean record(Connection connection, UUID id, String subscription) throws SQLException {
        // MySQL's INSERT IGNORE would truncate a long name instead of refusing it.
        Message.checkName("subscription name", subscription);
        requireTransaction(connection);
        if (XidContext.current().isEmpty()) {
            allowPlainWrites(connection);
        }
        String into = "INTO accede_inbox (message_id, subscription) VALUES (" + idPlaceholder(connection) + ", ?)";
        String sql = ProxySession.isMySql(connection)
                ? "INSERT IGNORE " + into : "INSERT " + into + " ON CONFLICT DO NOTHING";
        try (var insert = connection.prepareStatement(sql)) {
            insert.setString(1, id.toString());
            insert.setString(2, subscription);
            return insert.executeUpdate() == 1;
        }
    }

    /**
     * Verifies a request and records its message. Returns nothing for a duplicate.
     *
     * @throws VerificationException if the request is not a message from the coordinator
     */
    public static Optional<Received> receive(Connection connection, Verifier verifier, String subscription,
            SignedRequest request) throws SQLException {
        Received message = verifier.message(request);
        return record(connection, message.id(), subscription) ? Optional.of(message) : Optional.empty();
    }

    /** Lets the handler write although the proxy refuses writes that have no XID. */
    private static void allowPlainWrites(Connection connection) throws SQLException {
        if (ProxySession.isPostgreSql(connection)) {
            try (var statement = connection.createStatement()) {
                statement.execute("SET LOCAL accede.xid = ''");
            }
        } else if (connection.isWrapperFor(Checkout.class)) {
            connection.unwrap(Checkout.class).plainWrites.allow();
        }
    }

    private static String idPlaceholder(Connection connection) throws SQLException {
        return ProxySession.isPostgreSql(connection) ? "CAST(? AS uuid)" : "?";
    }

    private static void requireTransaction(Connection connection) throws SQLException {
        if (connection.getAutoCommit()) {
            throw new MessageException("the connection is not in a transaction, so the message and your changes"
                    + " would not commit together; call setAutoCommit(false), or use your transaction's connection");
        }
        boolean canJoin = connection.isWrapperFor(Checkout.class);
        Scope scope = canJoin ? connection.unwrap(Checkout.class).awaitScope() : XidContext.awaitScope();
        if (scope.isFinished()) {
            throw new MessageException("it is too late for a message in the global transaction " + scope.xid
                    + ", because " + scope.late.reportRefusal("write a message"));
        }
        if (scope.xid != null && !canJoin) {
            throw new MessageException("this connection cannot join the global transaction " + scope.xid + ", so the"
                    + " message would not follow its decision; use an XidDataSource");
        }
    }
}
