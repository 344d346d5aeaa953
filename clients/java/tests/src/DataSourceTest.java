import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Action;
import accede.RolledBackException;
import accede.XidContext;
import accede.XidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import java.io.StringReader;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;
import org.postgresql.PGConnection;
import org.postgresql.core.BaseConnection;

class DataSourceTest {
    private static void commit(Action<Exception> action) throws Exception {
        Support.ACCEDE.transaction("succeeds", action);
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void manyTransactionsOnTwoConnections(boolean autoCommit) throws Exception {
        try (var rows = new Customers(2, autoCommit)) {
            ManyTransactions.Write plain = name -> {
                try (var connection = rows.source.getConnection()) {
                    connection.setAutoCommit(false);
                    connection.createStatement().execute(Customers.ALLOW_PLAIN_WRITE);
                    rows.insert(connection, name);
                    connection.commit();
                }
            };
            ManyTransactions.Write batch = name -> {
                try (var connection = rows.source.getConnection(); var statement = connection.createStatement()) {
                    statement.addBatch(Customers.INSERT.replace("?", "'" + rows.email(name) + "'"));
                    statement.addBatch("DELETE FROM note WHERE false");
                    statement.executeBatch();
                    connection.setAutoCommit(true);
                }
            };
            ManyTransactions.run(rows, plain, rows::insert, batch);
        }
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void statementPreparedEarlierJoinsEachTransaction(boolean autoCommit) throws Exception {
        try (var rows = new Customers(1, true);
                var connection = new XidDataSource(Customers.proxy()).getConnection();
                var insert = connection.prepareStatement(Customers.INSERT)) {
            connection.setAutoCommit(autoCommit);
            // With auto-commit off, this read leaves a local transaction open.
            connection.createStatement().executeQuery("SELECT count(*) FROM customer");
            Action<Exception> write = () -> {
                insert.executeUpdate();
                if (!autoCommit) {
                    connection.commit();
                }
            };
            insert.setString(1, rows.email("undone"));
            Support.rollBack(write);
            insert.setString(1, rows.email("kept"));
            commit(write);
            insert.setString(1, rows.email("lost"));
            Support.assertSqlState("0A000", write::run);
            rows.expect("kept");
        }
    }

    @Test
    void passingTheXidDoesNotBeginALocalTransaction() throws Exception {
        try (var rows = new Customers(1, false)) {
            commit(() -> {
                try (var connection = rows.source.getConnection()) {
                    connection.setTransactionIsolation(Connection.TRANSACTION_SERIALIZABLE);
                    connection.setReadOnly(false);
                    rows.insert(connection, "kept");
                    connection.commit();
                }
            });
            rows.expect("kept");
        }
    }

    @Test
    void xidSurvivesALocalRollback() throws Exception {
        try (var rows = new Customers(1, false); var connection = rows.source.getConnection()) {
            Support.rollBack(() -> {
                connection.createStatement().execute("SELECT count(*) FROM customer");
                connection.rollback();
                rows.insert(connection, "undone");
                connection.commit();
            });
            rows.expect();
        }
    }

    @Test
    void localTransactionCannotServeTwoGlobalOnes() throws Exception {
        try (var rows = new Customers(1, false); var connection = rows.source.getConnection()) {
            Support.rollBack(() -> {
                rows.insert(connection, "outer");
                Support.assertSqlState("0A000",
                        () -> XidContext.suspend(() -> commit(() -> rows.insert(connection, "inner"))));
            });
            rows.expect();
        }
    }

    @Test
    void rollbackAfterARefusalDoesNotFail() throws Exception {
        try (var rows = new Customers(1, false); var connection = rows.source.getConnection()) {
            Support.assertSqlState("0A000", () -> rows.insert(connection, "lost"));
            connection.rollback();
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"%s", "WITH added AS (%s RETURNING id) SELECT id FROM added", "%s; SELECT 1"})
    void openLocalWriteRollsTheTransactionBack(String form) throws Exception {
        try (var rows = new Customers(2, false); var connection = rows.source.getConnection()) {
            String write = form.formatted(Customers.INSERT.replace("?", "'" + rows.email("late") + "'"));
            var error = assertThrows(RolledBackException.class, () -> commit(() -> {
                rows.insert("undone");
                connection.createStatement().execute(write);
                XidContext.suspend(() -> commit(() -> { }));
            }));
            assertEquals("REQUESTED", error.reason());
            Support.assertContains("commit it inside", error.getMessage());
            Support.assertContains("still open", Support.why(error.xid()));
            Support.assertSqlState("40000", connection::commit);
            rows.expect();
        }
    }

    @Test
    void openLocalTransactionThatFailedRollsTheTransactionBack() throws Exception {
        try (var rows = new Customers(1, false); var connection = rows.source.getConnection()) {
            assertThrows(RolledBackException.class, () -> commit(() -> {
                rows.insert(connection, "twice");
                Support.assertSqlState("23505", () -> rows.insert(connection, "twice"));
            }));
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"SELECT id FROM note", "SELECT id FROM note FOR UPDATE"})
    void openLocalReadDoesNotPreventTheCommit(String read) throws Exception {
        try (var rows = new Customers(1, false); var connection = rows.source.getConnection()) {
            commit(() -> {
                rows.insert(connection, "kept");
                connection.commit();
                connection.createStatement().execute(read);
            });
            connection.commit();
            rows.expect("kept");
        }
    }

    @ParameterizedTest
    @ValueSource(strings = {"SELECT 1", "DELETE FROM note", "SELECT 1 / 0"})
    void connectionReturnsToThePoolWithoutItsXid(String unfinished) throws Exception {
        try (var rows = new Customers(1, false)) {
            Support.rollBack(() -> {
                try (var connection = rows.source.getConnection()) {
                    connection.createStatement().execute(unfinished);
                } catch (SQLException error) {
                    assertEquals("22012", error.getSQLState());
                }
                try (var bare = rows.pool.getConnection()) {
                    Support.assertSqlState("0A000", () -> rows.insert(bare, "stray"));
                }
            });
        }
    }

    @Test
    void closingTwiceDoesNotDisturbTheNextUser() throws Exception {
        try (var rows = new Customers(1, true)) {
            var first = rows.source.getConnection();
            first.close();
            Support.rollBack(() -> {
                try (var second = rows.source.getConnection()) {
                    var copy = second.unwrap(PGConnection.class).getCopyAPI();
                    first.close();
                    copy.copyIn("COPY customer (email) FROM STDIN", new StringReader(rows.email("undone")));
                }
            });
            rows.expect();
        }
    }

    @Test
    void brokenConnectionLeavesThePool() throws Exception {
        try (var rows = new Customers(1, true)) {
            try (var connection = rows.source.getConnection()) {
                var physical = connection.unwrap(BaseConnection.class);
                physical.getQueryExecutor().abort();
                Support.assertSqlState("08003", () -> commit(() -> rows.insert(connection, "lost")));
            }
            commit(() -> rows.insert("kept"));
            rows.expect("kept");
        }
    }

    @Test
    void wrappersKeepTheirIdentity() throws Exception {
        try (var rows = new Customers(1, true)) {
            try (var connection = rows.source.getConnection(); var call = connection.prepareCall("SELECT 1")) {
                assertEquals(connection, call.getConnection());
                assertSame(connection, connection.unwrap(Connection.class));
            }
            assertSame(rows.pool, rows.source.unwrap(HikariDataSource.class));
            rows.source.close();
            assertTrue(rows.pool.isClosed());
        }
    }

    @Test
    void statementInFlightRollsTheTransactionBack() throws Exception {
        try (var rows = new Customers(1, true); var direct = Customers.driver("ACCEDE_TEST_DIRECT_URL").getConnection();
                var blocker = direct.createStatement()) {
            blocker.execute("SELECT pg_advisory_lock(55)");
            var write = new FutureTask<>(() -> {
                try (var connection = rows.source.getConnection()) {
                    return connection.createStatement().execute("INSERT INTO customer (email) SELECT '"
                            + rows.email("late") + "' FROM pg_advisory_xact_lock(55)");
                }
            });
            Support.assertRollsBack("still running", () -> {
                new Thread(XidContext.carry(write)).start();
                Support.await("the write waits", () -> blocker.executeQuery(
                        "SELECT FROM pg_locks WHERE objid = 55 AND NOT granted").next());
            });
            blocker.execute("SELECT pg_advisory_unlock(55)");
            Support.assertSqlState("40000", write::get);
            rows.expect();
        }
    }

    @Test
    void refusalThatClosesTheConnectionStillCountsAsPending() throws Exception {
        try (var rows = new Customers(1, false); var connection = rows.source.getConnection()) {
            Support.assertRollsBack("still open", () -> {
                rows.insert(connection, "lost");
                Support.assertSqlState("0A000", () -> connection.createStatement().execute("NOTIFY all_of_them"));
            });
        }
    }

    @Test
    void taskReadsButCannotWriteAfterARollbackEvenWithoutRequired() throws Exception {
        var source = new XidDataSource(Customers.driver("ACCEDE_TEST_PROXY_URL"));
        try (var rows = new Customers(1, true); var connection = source.getConnection()) {
            Callable<Void> work = () -> {
                connection.createStatement().execute("SELECT count(*) FROM customer");
                Support.assertSqlState("0A000", () -> rows.insert(connection, "late"));
                return null;
            };
            Support.outlivingRollback(work).call();
            rows.expect();
        }
    }

    @Test
    void openWriteStaysPendingAfterItsConnectionServedAnotherContext() throws Exception {
        try (var rows = new Customers(1, false); var connection = rows.source.getConnection()) {
            Support.assertRollsBack("still open", () -> {
                rows.insert(connection, "pending");
                XidContext.local(() -> connection.createStatement().execute("SHOW search_path"));
            });
            connection.rollback();
            commit(() -> {
                rows.insert(connection, "kept");
                XidContext.local(() -> connection.createStatement().execute("SAVEPOINT first"));
                XidContext.local(() -> connection.createStatement().execute("SAVEPOINT second"));
                connection.commit();
            });
            rows.expect("kept");
        }
    }

    @Test
    void localTransactionThatCannotBeAskedIsPending() throws Exception {
        try (var rows = new Customers(1, false); var connection = rows.source.getConnection()) {
            Support.assertRollsBack("still open", () -> {
                rows.insert(connection, "lost");
                connection.unwrap(BaseConnection.class).getQueryExecutor().abort();
            });
            assertThrows(SQLException.class, connection::commit);
        }
    }

    @Test
    void rawAccessDoesNotKeepThePreviousContext() throws Exception {
        try (var rows = new Customers(1, true); var connection = rows.source.getConnection()) {
            XidContext.local(() -> rows.insert(connection, "first"));
            Support.rollBack(() -> rows.insert(connection.unwrap(BaseConnection.class), "unwrapped"));
            XidContext.local(() -> rows.insert(connection, "second"));
            Support.rollBack(() -> rows.insert(connection.getMetaData().getConnection(), "through the metadata"));
            rows.expect("first", "second");
        }
    }
}
