import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.XidContext;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

/** A wrapped data source that leads to the server instead of the proxy. */
class MySqlDirectTest {
    private static final String SERVER = "ACCEDE_TEST_MARIADB_URL";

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
