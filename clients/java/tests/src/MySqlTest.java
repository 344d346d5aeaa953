import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.AccedeEnv;
import accede.Action;
import accede.InProgressException;
import accede.Key;
import accede.KeyReusedException;
import accede.Message;
import accede.Messages;
import accede.XidContext;
import accede.XidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.SQLException;
import java.sql.SQLTimeoutException;
import java.sql.Statement;
import java.util.ArrayList;
import java.util.List;
import java.util.TreeSet;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.EnumSource;

class MySqlTest {
    private static final Accede ACCEDE = Support.ACCEDE;
    private static final String TOLD = "SHOW accede.xid";

    private static <T> FutureTask<T> start(Callable<T> work) {
        var task = new FutureTask<>(work);
        new Thread(task).start();
        return task;
    }

    /** The coordinator never hears of a key in a joined transaction. */
    private static String joined(Key<String> key, Callable<String> work) throws Exception {
        return ACCEDE.transaction("outer", () -> ACCEDE.transaction("order", key, work::call));
    }

    private static void batch(Items rows, Connection connection, String sql, String... values) throws SQLException {
        try (var statement = connection.prepareStatement(rows.sql(sql))) {
            for (String value : values) {
                statement.setString(1, value);
                statement.addBatch();
            }
            assertEquals(values.length, statement.executeBatch().length);
        }
    }

    @ParameterizedTest
    @EnumSource
    void preparedQueriesAndCursorsReturnTheirRows(Items.Driver driver) throws Exception {
        try (var rows = new Items(driver, Items.PROXY, 1)) {
            rows.pool.setJdbcUrl(driver.url(Items.PROXY) + "&useCursorFetch=true");
            rows.directly("INSERT INTO item (name) VALUES ('a'), ('b'), ('c')");
            Action<Exception> read = () -> {
                for (String lock : List.of("", " FOR UPDATE")) {
                    for (int fetchSize : List.of(0, 2)) {
                        try (var connection = rows.source.getConnection();
                                var query = connection.prepareStatement(rows.sql("SELECT * FROM item" + lock))) {
                            query.setFetchSize(fetchSize);
                            var found = new ArrayList<String>();
                            for (var result = query.executeQuery(); result.next();) {
                                found.add(result.getString("name"));
                            }
                            assertEquals(List.of("a", "b", "c"), found.stream().sorted().toList(), lock + fetchSize);
                        }
                    }
                }
            };
            read.run();
            ACCEDE.transaction("read", read);
        }
    }

    @ParameterizedTest
    @EnumSource
    void statementsCommitAndRollBackExactly(Items.Driver driver) throws Exception {
        try (var rows = new Items(driver, Items.PROXY, 1)) {
            assertTrue(rows.source.canJoin());
            rows.directly("INSERT INTO item (name) VALUES ('a'), ('b'), ('c'), ('d'), ('e'), ('f')");
            Action<Exception> change = () -> {
                try (var connection = rows.source.getConnection()) {
                    batch(rows, connection, Items.INSERT, "g", "h");
                    batch(rows, connection, "DELETE FROM item WHERE name = ?", "e", "x", "y", "z");
                    connection.setAutoCommit(false);
                    batch(rows, connection, "UPDATE item SET name = concat(name, 2) WHERE name = ?",
                            "a", "b", "c", "d");
                    var savepoint = connection.setSavepoint();
                    rows.add(connection, "savepoint");
                    connection.rollback(savepoint);

                    var insert = connection.prepareStatement(rows.sql(Items.INSERT), Statement.RETURN_GENERATED_KEYS);
                    insert.setQueryTimeout(30);
                    insert.setString(1, "i");
                    assertEquals(1, insert.executeUpdate());
                    var keys = insert.getGeneratedKeys();
                    assertTrue(keys.next());
                    assertEquals("i", rows.run(connection, "SELECT name FROM item WHERE id = " + keys.getInt(1)));

                    var limited = connection.createStatement();
                    limited.setMaxRows(1);
                    var found = limited.executeQuery(rows.sql("SELECT name FROM item FOR UPDATE"));
                    assertTrue(found.next() && !found.next());
                    assertEquals(2, connection.createStatement()
                            .executeUpdate(rows.sql("DELETE FROM item WHERE name IN ('f', 'g')")));
                    connection.setAutoCommit(true);
                }
            };
            Support.rollBack(change);
            rows.expect("a b c d e f");
            ACCEDE.transaction("jdbc", change);
            rows.expect("a2 b2 c2 d2 h i");
        }
    }

    @ParameterizedTest
    @EnumSource
    void manyTransactionsShareTwoConnections(Items.Driver driver) throws Exception {
        var threads = Executors.newFixedThreadPool(6);
        try (var rows = new Items(driver, Items.PROXY, 2)) {
            var kept = new TreeSet<String>();
            List<Callable<Void>> requests = new ArrayList<>();
            for (int n = 10; n < 26; n++) {
                String name = String.valueOf(n);
                Action<Exception> write = () -> {
                    assertEquals(XidContext.current().map(Object::toString).orElse("local"), rows.run(TOLD));
                    rows.add(name + "a");
                    XidContext.retry(() -> {
                        try (var connection = rows.begin()) {
                            rows.add(connection, name + "b");
                            connection.commit();
                        }
                    });
                };
                List<Action<Exception>> ways = List.of(() -> Support.rollBack(write),
                        () -> ACCEDE.transaction("many", write), () -> XidContext.local(write),
                        () -> XidContext.job(write));
                requests.add(ways.get(n % 4).asWork()::run);
                kept.addAll(n % 4 == 0 ? List.of() : List.of(name + "a", name + "b"));
            }
            for (var result : threads.invokeAll(requests)) {
                result.get();
            }
            rows.expect(String.join(" ", kept));
        } finally {
            threads.shutdown();
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"MYSQL_PREPARED", "MARIADB"})
    void xidSurvivesErrorsAndNeverStaysBehind(Items.Driver driver) throws Exception {
        try (var rows = new Items(driver, Items.PROXY, 1)) {
            List<Callable<String>> leaked = new ArrayList<>();
            Support.rollBack(() -> {
                leaked.add(XidContext.carry(() -> rows.run("INSERT INTO item (name) VALUES ('late')")));
                rows.add("first");
                Support.assertSqlState("23000", () -> rows.add("first"));
                try (var connection = rows.source.getConnection(); var slow = connection.createStatement()) {
                    slow.setQueryTimeout(1);
                    assertThrows(SQLTimeoutException.class,
                            () -> slow.executeQuery(rows.sql("SELECT * FROM item WHERE sleep(20) = 0")));
                }
                rows.add("after a timeout");
                try (var connection = rows.source.getConnection()) {
                    rows.directly("KILL " + rows.run(connection, "SELECT connection_id()"));
                    assertThrows(SQLException.class, () -> rows.run(connection, "SELECT 1"));
                }
                rows.add("after a kill");
                try (var connection = rows.begin()) {
                    rows.add(connection, "abandoned");
                }
                try (var unwrapped = rows.pool.getConnection()) {
                    assertEquals("", rows.run(unwrapped, TOLD));
                }
            });
            Support.assertSqlState("0A000", leaked.get(0)::call);
            XidContext.local(() -> rows.add("plain"));
            rows.expect("plain");
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"MYSQL", "MARIADB_PREPARED"})
    void enclosingTransactionMayReadButNotWrite(Items.Driver driver) throws Exception {
        try (var rows = new Items(driver, Items.PROXY, 1); var connection = rows.begin()) {
            connection.setReadOnly(true);
            ACCEDE.transaction("reads", () -> rows.run(connection, "SELECT count(*) FROM item"));
            connection.commit();
            connection.setReadOnly(false);

            ACCEDE.transaction("locks", () -> {
                connection.setSavepoint();
                rows.run(connection, "SELECT id FROM item FOR UPDATE");
            });
            XidContext.local(() -> rows.add(connection, "afterwards"));
            connection.commit();

            Support.assertRollsBack("still open", () -> rows.add(connection, "pending"));
            Support.assertSqlState("40000", connection::commit);

            XidContext.local(() -> rows.add(connection, "before"));
            Support.assertSqlState("0A000", () -> ACCEDE.transaction("late", () -> rows.add(connection, "inside")));
            connection.commit();

            connection.setAutoCommit(true);
            Support.assertRollsBack("still open", () -> {
                rows.run(connection, "START TRANSACTION");
                rows.add(connection, "by hand");
            });
            rows.expect("afterwards before");
        }
    }

    @Test
    void transactionThatAnotherErrorHasRolledBackIsStillPending() throws Exception {
        try (var rows = new Items(Items.Driver.MYSQL, Items.PROXY, 2); var connection = rows.begin()) {
            ACCEDE.transaction("holder", () -> {
                rows.add("held");
                Action<Exception> cancel = () -> Support.assertRollsBack("still open", () -> {
                    rows.add(connection, "lost");
                    try (var waiting = connection.createStatement()) {
                        waiting.setQueryTimeout(1);
                        assertThrows(SQLTimeoutException.class,
                                () -> waiting.execute(rows.sql("SELECT * FROM item FOR UPDATE")));
                    }
                });
                start(cancel.asWork()::run).get();
            });
            rows.expect("held");
        }
    }

    @Test
    void driverThatReconnectsByItselfIsRefused() throws Exception {
        String mySql = Items.Driver.MYSQL.url(Items.PROXY);
        for (String url : List.of(mySql + "&autoReconnect=true", mySql.replaceFirst("//([^/]+)", "//$1,$1"),
                mySql.replace("mysql:", "mysql:loadbalance:"),
                Items.Driver.MARIADB.url(Items.PROXY).replace("mariadb:", "mariadb:sequential:"))) {
            try (var rows = new Items(Items.Driver.MYSQL, Items.PROXY, 1)) {
                rows.pool.setJdbcUrl(url);
                Support.assertContains("would reconnect",
                        assertThrows(SQLException.class, rows.source::getConnection, url).getMessage());
            }
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"MYSQL", "MARIADB_PREPARED"})
    void messagesFollowTheGlobalTransaction(Items.Driver driver) throws Exception {
        try (var rows = new Items(driver, Items.PROXY, 2)) {
            var id = UUID.randomUUID();
            Callable<Boolean> handle = () -> XidContext.retry(() -> {
                try (var connection = rows.begin()) {
                    boolean isNew = Messages.record(connection, id, rows.table);
                    String expected = XidContext.current().map(Object::toString).orElse("local");
                    assertEquals(expected, rows.run(connection, TOLD));
                    Messages.publish(connection, Message.bytes(rows.table, new byte[] {-1, 0, '\''}));
                    connection.commit();
                    return isNew;
                }
            });
            List<FutureTask<Boolean>> duplicate = new ArrayList<>();
            Support.rollBack(() -> {
                assertTrue(handle.call());
                duplicate.add(start(() -> ACCEDE.transaction("duplicate", handle::call)));
                assertThrows(TimeoutException.class, () -> duplicate.get(0).get(300, TimeUnit.MILLISECONDS));
            });
            assertTrue(duplicate.get(0).get());
            assertFalse(handle.call());
            assertEquals("", rows.run(TOLD));
        }
    }

    @ParameterizedTest
    @EnumSource(names = {"MYSQL", "MARIADB_PREPARED"})
    void databaseRemembersAKey(Items.Driver driver) throws Exception {
        try (var rows = new Items(driver, Items.PROXY, 2)) {
            rows.pool.setAutoCommit(driver == Items.Driver.MYSQL);
            Key<String> key = Key.of(rows.table, "tea", String.class).database(rows.source);
            Support.rollBack(() -> joined(key, () -> "undone"));
            Callable<String> faster = () -> joined(key, () -> "\u00e9");
            assertThrows(InProgressException.class, () -> joined(key, () -> start(faster).get()));
            assertEquals("\u00e9", ACCEDE.transaction("order", key, () -> "again"));
            Key<String> other = Key.of(rows.table, "coffee", String.class).database(rows.source);
            assertThrows(KeyReusedException.class, () -> joined(other, () -> ""));
        }
    }

    @Test
    void environmentServesMySql() throws Exception {
        var env = AccedeEnv.start(Support.variable(Items.DIRECT) + "_java", "at");
        try (var pool = new HikariDataSource()) {
            pool.setJdbcUrl(env.jdbcUrl());
            pool.setMaximumPoolSize(1);
            try (var connection = new XidDataSource(pool).getConnection(); var sql = connection.createStatement()) {
                sql.execute("CREATE TABLE IF NOT EXISTS sale (id int AUTO_INCREMENT PRIMARY KEY)");
                Action<SQLException> sell = () -> sql.execute("INSERT INTO sale VALUES ()");
                env.rolledBack(sell);
                Support.assertContains(".sale", assertThrows(AssertionError.class,
                        () -> env.rolledBack(() -> XidContext.local(sell))).getMessage());
            }
        }
    }
}
