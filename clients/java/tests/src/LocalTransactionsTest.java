import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.Action;
import accede.Key;
import accede.XidContext;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** Local transactions of plain JDBC around a global one, and around commit hooks. */
class LocalTransactionsTest {
    private static final String OLDER = "began before the global one";

    private final Customers rows = new Customers(3, false);
    private final List<String> ran = new ArrayList<>();

    @AfterEach
    void close() {
        rows.close();
    }

    private void order(String name) throws SQLException {
        Support.ACCEDE.transaction("order", () -> rows.insert(name));
    }

    private void hook(String name) {
        XidContext.afterCommit(() -> ran.add(name));
    }

    @Test
    void olderWriteOfTheSameJobPreventsACommitWithoutAKeyInAnyThread() throws Exception {
        Callable<Object> inTask = () -> Support.assertRolledBack(OLDER, () -> order("in a task"));
        XidContext.job(() -> {
            try (var older = rows.source.getConnection(); var batch = older.prepareStatement(Customers.INSERT)) {
                older.createStatement().execute("SELECT FROM customer LIMIT 1 FOR UPDATE");
                order("beside a lock");
                older.rollback();
                rows.insert(older, "older");
                Support.inNewThread(XidContext.carry(inTask));
                Support.ACCEDE.transaction("order", Key.of(rows.email(""), "tea").database(rows.source),
                        () -> rows.insert("with a key"));
                older.rollback();
                older.setAutoCommit(false);
                batch.setString(1, rows.email("held back"));
                batch.addBatch();
                Support.assertRolledBack(OLDER, () -> order("beside a batch"));
            }
        });
        rows.expect("beside a lock", "with a key");
    }

    @Test
    void taskThatWorksBesideATransactionDoesNotEncloseIt() throws Exception {
        var hasWritten = new CountDownLatch(1);
        var hasOrdered = new CountDownLatch(1);
        XidContext.job(() -> {
            var worker = new FutureTask<>(XidContext.carry(() -> {
                try (var connection = rows.source.getConnection()) {
                    rows.insert(connection, "worker");
                    hasWritten.countDown();
                    hasOrdered.await();
                    connection.commit();
                    return null;
                }
            }));
            new Thread(worker).start();
            hasWritten.await();
            try {
                order("order");
            } finally {
                hasOrdered.countDown();
            }
            worker.get();
        });
        rows.expect("worker", "order");
    }

    @Test
    void hookFollowsStatementsThatControlItsLocalTransaction() throws Exception {
        XidContext.local(() -> {
            try (var connection = rows.source.getConnection(); var sql = connection.createStatement()) {
                rows.insert(connection, "kept");
                sql.execute("SAVEPOINT first");
                hook("before the inner savepoint");
                sql.execute("SAVEPOINT \"second\"");
                hook("in the inner savepoint");
                sql.execute("ROLLBACK TO SAVEPOINT second");
                assertEquals(List.of(), ran);
                sql.execute("COMMIT");
                assertEquals(List.of("before the inner savepoint"), ran);
                rows.insert(connection, "abandoned");
                hook("abandoned");
            }
        });
        assertEquals(List.of("before the inner savepoint"), ran);
    }

    @ParameterizedTest
    @EnumSource(names = {"MYSQL", "MARIADB_PREPARED"})
    void hookSurvivesAnImplicitCommit(Items.Driver driver) throws Exception {
        try (var items = new Items(driver, Items.PROXY, 1)) {
            XidContext.local(() -> {
                try (var connection = items.begin()) {
                    items.add(connection, "a");
                    hook("rolled back after DDL");
                    items.run(connection, "ALTER TABLE item COMMENT 'changed'");
                    connection.rollback();
                    assertEquals(List.of("rolled back after DDL"), ran);

                    items.add(connection, "undone");
                    hook("undone");
                    items.run(connection, "SET @unrelated = 1");
                    connection.rollback();

                    items.add(connection, "b");
                    items.run(connection, "ALTER TABLE item COMMENT 'changed again'");
                    hook("registered after DDL");
                    connection.rollback();

                    items.add(connection, "c");
                    hook("closed after failed DDL");
                    Support.assertSqlState("42S01", () -> items.run(connection, "CREATE TABLE item (id int)"));
                }
            });
            items.expect("a b c");
            assertEquals(List.of("rolled back after DDL", "registered after DDL", "closed after failed DDL"), ran);
        }
    }

    @Test
    void hookRunsAtOnceInAnyDoubt() throws Exception {
        Action<Exception> besideAnother = () -> {
            try (var _ = rows.source.getConnection()) {
                hook("several");
            }
        };
        XidContext.local(() -> {
            try (var connection = rows.source.getConnection(); var sql = connection.createStatement()) {
                rows.insert(connection, "never");
                besideAnother.run();
                XidContext.carry(() -> hook("another task")).run();
                Support.assertSqlState("22012", () -> sql.execute("SELECT 1 / 0"));
                hook("failed");
                assertEquals(List.of("several", "another task", "failed"), ran);
            }
        });
    }
}
