import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.Action;
import accede.XidContext;
import java.io.StringReader;
import java.sql.Connection;
import java.sql.SQLException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.PGConnection;
import org.postgresql.PGStatement;

class HeldModeTest {
    private static void commit(Action<Exception> action) throws Exception {
        Support.ACCEDE.transaction("succeeds", action);
    }

    private static int count(Customers rows, Connection connection) throws SQLException {
        try (var select = connection.prepareStatement("SELECT count(*) FROM customer WHERE email LIKE ?")) {
            select.setString(1, rows.email("%"));
            var result = select.executeQuery();
            result.next();
            return result.getInt(1);
        }
    }

    private static int count(Customers rows) throws SQLException {
        try (var connection = rows.source.getConnection()) {
            return count(rows, connection);
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void manyTransactionsOnTwoConnections(boolean autoCommit) throws Exception {
        try (var rows = Customers.held(2, autoCommit)) {
            ManyTransactions.Write copy = name -> {
                try (var connection = rows.source.getConnection()) {
                    connection.unwrap(PGConnection.class).getCopyAPI()
                            .copyIn("COPY customer (email) FROM STDIN", new StringReader(rows.email(name)));
                    connection.setAutoCommit(true);
                }
            };
            ManyTransactions.run(rows, name -> XidContext.local(() -> rows.insert(name)), rows::insert, copy);
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void statementPreparedOnTheServerCrossesBetweenPlainUseAndTransactions(boolean autoCommit) throws Exception {
        try (var rows = Customers.held(1, autoCommit); var connection = rows.source.getConnection();
                var early = connection.prepareStatement(Customers.INSERT);
                var late = connection.prepareStatement(Customers.INSERT + " RETURNING id")) {
            early.unwrap(PGStatement.class).setPrepareThreshold(1);
            late.unwrap(PGStatement.class).setPrepareThreshold(1);
            ManyTransactions.Write one = name -> {
                early.setString(1, rows.email(name));
                early.execute();
                if (!autoCommit) {
                    connection.commit();
                }
            };
            ManyTransactions.Write both = name -> {
                late.setString(1, rows.email(name + "-late"));
                assertTrue(late.executeQuery().next());
                one.run(name);
            };
            XidContext.local(() -> one.run("plain"));
            Support.rollBack(() -> both.run("undone"));
            commit(() -> {
                both.run("kept");
                rows.expect("plain");
            });
            XidContext.local(() -> both.run("later"));
            assertTrue(early.unwrap(PGStatement.class).isUseServerPrepare());
            rows.expect("plain", "kept", "kept-late", "later", "later-late");
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void batchThatFailsInASavepointKeepsEarlierLocalTransactions(boolean autoCommit) throws Exception {
        try (var rows = Customers.held(1, autoCommit)) {
            commit(() -> {
                try (var connection = rows.source.getConnection();
                        var insert = connection.prepareStatement(Customers.INSERT)) {
                    for (int n = 0; n < 300; n++) {
                        insert.setString(1, rows.email("kept" + n));
                        insert.addBatch();
                    }
                    assertEquals(300, insert.executeBatch().length);
                    if (!autoCommit) {
                        connection.commit();
                    }
                    connection.setAutoCommit(false);
                    var savepoint = connection.setSavepoint();
                    for (String name : List.of("undone", "kept0", "skipped")) {
                        insert.setString(1, rows.email(name));
                        insert.addBatch();
                    }
                    Support.assertSqlState("23505", insert::executeBatch);
                    connection.rollback(savepoint);
                    connection.commit();
                }
            });
            assertEquals(300, count(rows));
        }
    }

    @Test
    void cursorWithAFetchSizeReadsEarlierWritesAndSurvivesLaterOnes() throws Exception {
        try (var rows = Customers.held(1, false)) {
            commit(() -> {
                for (String name : List.of("a", "b", "c")) {
                    rows.insert(name);
                }
                try (var connection = rows.source.getConnection(); var select = connection.prepareStatement(
                        "SELECT right(email, 1) FROM customer WHERE starts_with(email, ?)")) {
                    select.setFetchSize(1);
                    select.setString(1, rows.email(""));
                    for (var found = select.executeQuery(); found.next();) {
                        rows.insert(connection, found.getString(1) + "2");
                    }
                    connection.commit();
                }
            });
            rows.expect("a", "b", "c", "a2", "b2", "c2");
        }
    }

    @Test
    void enclosingTransactionMayReadAfterAnEarlierWriteButNotWrite() throws Exception {
        try (var rows = Customers.held(2, false); var enclosing = rows.source.getConnection()) {
            commit(() -> {
                rows.insert("kept");
                assertEquals(1, count(rows, enclosing));
            });
            Support.rollBack(() -> {
                rows.insert("undone");
                assertEquals(2, count(rows, enclosing));
            });
            XidContext.local(() -> rows.insert(enclosing, "afterwards"));
            enclosing.commit();
            Support.assertRollsBack("still open", () -> {
                rows.insert("earlier");
                rows.insert(enclosing, "open");
            });
            enclosing.rollback();
            rows.expect("kept", "afterwards");
        }
    }

    @Test
    void retryKeepsTheConflictThatHasRolledTheTransactionBack() throws Exception {
        try (var rows = Customers.held(1, true); var connection = rows.source.getConnection()) {
            var error = assertThrows(SQLException.class, () -> commit(() -> {
                rows.insert(connection, "undone");
                XidContext.retry(
                        () -> connection.createStatement().execute("DO $$ BEGIN RAISE deadlock_detected; END $$"));
            }));
            assertEquals("40000", error.getSQLState());
            assertEquals("40P01", ((SQLException) error.getSuppressed()[0]).getSQLState());
        }
    }

    @Test
    void commitHooksSeeTheRows() throws Exception {
        try (var rows = Customers.held(2, true)) {
            List<Integer> seen = new CopyOnWriteArrayList<>();
            ManyTransactions.Write write = name -> {
                rows.insert(name);
                XidContext.afterCommit(() -> seen.add(count(rows)));
            };
            commit(() -> write.run("own"));
            var xid = Support.begin();
            XidContext.with(xid, () -> write.run("called"));
            Support.ACCEDE.commit(xid);
            assertTrue(Accede.awaitHooks(Duration.ofMinutes(1)));
            assertEquals(List.of(1, 2), seen);
        }
    }
}
