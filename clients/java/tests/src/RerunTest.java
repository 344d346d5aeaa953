import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.Action;
import accede.Xid;
import accede.XidContext;
import accede.XidDataSource;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicInteger;
import javax.sql.DataSource;
import org.junit.jupiter.api.Test;

class RerunTest {
    private static final Accede RETRYING = Support.ACCEDE.withRetries(2);
    private static final SQLException DEADLOCK = new SQLException("deadlock detected", "40P01");
    private static final String CONFLICT = "DO $$ BEGIN RAISE serialization_failure; END $$";

    private static int update(DataSource source, String sql) throws SQLException {
        try (var connection = source.getConnection(); var statement = connection.createStatement()) {
            return statement.executeUpdate(sql);
        }
    }

    private static void add(DataSource source) {
        try {
            update(source, "UPDATE balance SET version = version + 1 WHERE id = 'java'");
        } catch (SQLException error) {
            // As from a called service, so that only the coordinator knows of the deadlock.
            throw new IllegalStateException(error.getMessage());
        }
    }

    @Test
    void retriesResolveADeadlockAcrossDatabases() throws Exception {
        var one = new XidDataSource(Customers.driver("ACCEDE_TEST_HELD_URL"));
        var other = new XidDataSource(Customers.driver("ACCEDE_TEST_OTHER_URL"));
        for (var source : List.of(one, other)) {
            XidContext.local(() -> update(source, "INSERT INTO balance VALUES ('java', 0)"));
        }
        var locked = new CountDownLatch(2);
        var runs = new AtomicInteger();
        var tasks = new ArrayList<FutureTask<Object>>();
        for (var order : List.of(List.of(one, other), List.of(other, one))) {
            var task = new FutureTask<>(() -> Support.ACCEDE.withRetries(5).transaction("crosses", () -> {
                runs.incrementAndGet();
                add(order.get(0));
                locked.countDown();
                locked.await();
                add(order.get(1));
                return (Object) null;
            }));
            tasks.add(task);
            new Thread(task).start();
        }
        for (var task : tasks) {
            task.get();
        }
        assertTrue(runs.get() > 2);
        for (var source : List.of(one, other)) {
            String delete = "DELETE FROM balance WHERE id = 'java' AND version = 2";
            assertEquals(1, XidContext.local(() -> update(source, delete)));
        }
    }

    @Test
    void eachRunHasATransactionOfItsOwn() throws Exception {
        Set<Xid> xids = new HashSet<>();
        List<String> heard = new ArrayList<>();
        try (var rows = new Customers(1, true)) {
            RETRYING.transaction("retries", () -> {
                xids.add(Support.xid());
                rows.insert("once");
                XidContext.afterCommit(() -> heard.add("commit"));
                XidContext.afterRollback(() -> heard.add("rollback"));
                if (xids.size() < 3) {
                    update(rows.source, CONFLICT);
                }
            });
            rows.expect("once");
        }
        assertEquals(List.of("rollback", "rollback", "commit"), heard);
    }

    private static int runs(Accede client, Exception failure, Action<Exception> before) {
        var runs = new AtomicInteger();
        assertSame(failure, assertThrows(Exception.class, () -> client.transaction("stops", () -> {
            runs.incrementAndGet();
            before.run();
            throw failure;
        })));
        return runs.get();
    }

    @Test
    void retriesStop() throws Exception {
        Action<Exception> nothing = () -> { };
        assertEquals(1, runs(Support.ACCEDE, DEADLOCK, nothing));
        assertEquals(3, runs(RETRYING, new IllegalStateException(DEADLOCK), nothing));
        assertEquals(1, runs(RETRYING, Support.SOLD_OUT, nothing));
        Support.rollBack(() -> assertEquals(1, runs(RETRYING, DEADLOCK, nothing)));
        assertEquals(1, runs(RETRYING, DEADLOCK, () -> RETRYING.commit(Support.xid())));
        assertEquals(1, runs(RETRYING, DEADLOCK, Thread.currentThread()::interrupt));
        assertTrue(Thread.interrupted());
        try (var rows = new Customers(1, false); var enclosing = rows.source.getConnection()) {
            assertEquals(1, runs(RETRYING, DEADLOCK, () -> rows.insert(enclosing, "open")));
        }
        assertThrows(IllegalArgumentException.class, () -> RETRYING.withRetries(-1));
    }
}
