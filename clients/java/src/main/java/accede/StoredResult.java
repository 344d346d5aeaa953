package accede;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;
import java.util.Map;
import java.util.Set;
import java.util.UUID;
import javax.sql.DataSource;

/** An idempotency key's row in {@code accede_answer}. It is written under the XID, so a rollback removes it. */
record StoredResult(DataSource database, String name, UUID id, String content) {
    private static final Set<String> UNIQUE_VIOLATIONS = Set.of("23505", "23000");
    /** Unlike a plain SELECT, these wait for a row that is undecided. */
    private static final Sql FIND = new Sql(
            "UPDATE accede_answer SET answer = answer WHERE message_id = CAST(? AS uuid) RETURNING answer",
            "SELECT answer FROM accede_answer WHERE message_id = ? FOR UPDATE");
    private static final Sql INSERT = new Sql(
            "INSERT INTO accede_answer (message_id, answer) VALUES (CAST(? AS uuid), ?)",
            "INSERT INTO accede_answer (message_id, answer) VALUES (?, ?)");

    private record Sql(String postgreSql, String mySql) {
    }

    private interface Use {
        byte[] apply(PreparedStatement statement) throws SQLException;
    }

    /** Returns the JSON of the result, or null. */
    String find() {
        byte[] row = run(FIND, select -> {
            var rows = select.executeQuery();
            return rows.next() ? rows.getBytes(1) : null;
        });
        if (row == null) {
            return null;
        }
        Map<?, ?> fields = Json.object(new String(row, UTF_8));
        if (!content.equals(fields.get("content"))) {
            throw new KeyReusedException(name);
        }
        return Json.write(fields.get("result"));
    }

    void insert(String json) {
        run(INSERT, insert -> {
            insert.setBytes(2, Json.write(Map.of("content", content, "result", new Json.Raw(json))).getBytes(UTF_8));
            insert.executeUpdate();
            return null;
        });
    }

    private byte[] run(Sql sql, Use use) {
        Scope scope = XidContext.scope();
        String unrepeated = scope.conflicts.unrepeatedFailure();
        try {
            return XidContext.retry(() -> {
                try (var connection = database.getConnection()) {
                    return commit(connection, sql, use);
                }
            });
        } catch (SQLException error) {
            if (UNIQUE_VIOLATIONS.contains(String.valueOf(error.getSQLState()))) {
                throw new InProgressException(name);
            }
            SQLException cause = Tables.explain("accede_answer", error);
            throw new IllegalStateException("cannot use the database of the idempotent transaction \"" + name + "\": "
                    + cause.getMessage(), cause);
        } finally {
            // This commit must not pass for the repeat of the application's local transaction.
            scope.conflicts.setUnrepeatedFailure(unrepeated);
        }
    }

    private byte[] commit(Connection connection, Sql sql, Use use) throws SQLException {
        if (!connection.isWrapperFor(Checkout.class) || connection.unwrap(Checkout.class).local.isOpen()) {
            throw new SQLException("it must give a connection of an XidDataSource that is in no local transaction");
        }
        boolean isManual = !connection.getAutoCommit();
        String text = ProxySession.isMySql(connection) ? sql.mySql() : sql.postgreSql();
        try (var statement = connection.prepareStatement(text)) {
            statement.setString(1, id.toString());
            byte[] row = use.apply(statement);
            if (isManual) {
                connection.commit();
            }
            return row;
        } catch (SQLException error) {
            if (isManual) {
                connection.rollback();
            }
            throw error;
        }
    }
}
