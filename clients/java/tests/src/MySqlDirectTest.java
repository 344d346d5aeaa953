import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.Message;
import accede.Messages;
import accede.XidContext;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** A wrapped data source that leads to the server instead of the proxy. */
class MySqlDirectTest {
    private static final String SERVER = "ACCEDE_TEST_MARIADB_URL";
    private static final List<String> READS = List.of(
            "/* update */ (SELECT count(*), replace('; delete', 'a', 'b') AS `insert` FROM item) -- ; drop",
            "WITH c AS (SELECT 1) SELECT * FROM c, item FOR UPDATE", "SHOW TABLES;");
    private static final List<String> WRITES = List.of(
            "DELETE FROM item", "TRUNCATE item", "SELECT 1; DELETE FROM item", "SELECT `item_add` /**/ ()",
            "SET @a = item_ADD()", "WITH c AS (SELECT 1) UPDATE item SET name = ''", "SELECT 1 /*!; DROP TABLE item */",
            "SELECT '\\\\'; CALL p()", "{call p()}", "SET STATEMENT max_statement_time = 1 FOR TRUNCATE item");

    @ParameterizedTest
    @EnumSource(names = {"MYSQL", "MARIADB_PREPARED"})
    void onlyReadsInATransaction(Items.Driver driver) throws Exception {
        try (var rows = new Items(driver, SERVER, 1)) {
            assertFalse(rows.source.canJoin());
            rows.directly("CREATE FUNCTION item_add() RETURNS int BEGIN DELETE FROM item; RETURN 1; END");
            rows.add("before");
            Support.ACCEDE.transaction("direct", () -> {
                for (String read : READS) {
                    rows.run(read);
                }
                for (String write : WRITES) {
                    Support.assertContains("bypasses accede proxy",
                            assertThrows(SQLException.class, () -> rows.run(write), write).getMessage());
                }
                try (var connection = rows.begin()) {
                    var batch = connection.createStatement();
                    batch.addBatch(rows.sql("DELETE FROM item"));
                    Support.assertSqlState("0A000", batch::executeBatch);
                    var updatable = connection.createStatement(ResultSet.TYPE_FORWARD_ONLY, ResultSet.CONCUR_UPDATABLE);
                    Support.assertSqlState("0A000", () -> updatable.executeQuery(rows.sql("SELECT * FROM item")));
                    Support.assertSqlState("0A000", () -> rows.add(connection, "prepared"));
                    Support.assertSqlState("0A000", () -> Messages.publish(connection, Message.text("t", "")));
                    connection.commit();
                }
                XidContext.local(() -> rows.add("local"));
            });
            rows.add("plain");
            rows.expect("before local plain");
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"MYSQL", "MARIADB_PREPARED"})
    void deadlockFailsTheWholeLocalTransaction(Items.Driver driver) throws Exception {
        try (var rows = new Items(driver, SERVER, 1)) {
            var attempts = new AtomicInteger();
            XidContext.retry(() -> {
                try (var connection = rows.begin()) {
                    rows.add(connection, "attempt" + attempts.incrementAndGet());
                    // Any other error only undoes its statement.
                    Support.assertSqlState("23000", () -> rows.add(connection, "attempt" + attempts.get()));
                    if (attempts.get() == 1) {
                        Support.assertSqlState("40001",
                                () -> rows.run(connection, "SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213"));
                        Support.assertSqlState("40001", () -> rows.add(connection, "half"));
                    }
                    connection.commit();
                }
            });
            assertEquals(2, attempts.get());
            rows.expect("attempt2");
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"MYSQL_PREPARED", "MARIADB"})
    void retryDoesNotRepeatABatchInAutoCommitMode(Items.Driver driver) throws Exception {
        try (var rows = new Items(driver, SERVER, 1)) {
            rows.add("a");
            var attempts = new AtomicInteger();
            Support.assertSqlState("40001", () -> XidContext.retry(() -> {
                try (var connection = rows.source.getConnection(); var batch = connection.createStatement()) {
                    batch.addBatch(rows.sql("UPDATE item SET name = concat(name, 'b')"));
                    if (attempts.incrementAndGet() == 1) {
                        batch.addBatch("SIGNAL SQLSTATE '40001' SET MYSQL_ERRNO = 1213");
                    }
                    batch.executeBatch();
                }
            }));
            rows.expect("ab");
        }
    }
}
