import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.Action;
import accede.XidContext;
import accede.XidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.Executors;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.MethodSource;
import org.postgresql.PGConnection;
import org.postgresql.core.BaseConnection;

/** A wrapped data source that leads to the server instead of the proxy. DirectStatementsTest has the shared cases. */
class BypassTest {
    record Dialect(String function, String readOnly, List<String> reads, List<String> writes) {
    }

    record Target(String url, Dialect dialect) {
        @Override
        public String toString() {
            return url;
        }
    }

    private static final String INSERT = "INSERT INTO item VALUES (1)";
    private static final String COUNT = "SELECT count(*) FROM item";
    private static final List<String> WRITES = List.of("SELECT * FROM item_view", "TRUNCATE item",
            "SELECT 1; " + INSERT, "SELECT item_add(); SELECT no_such_column", "EXECUTE item_insert",
            "SELECT '\\\\'; COMMIT; " + INSERT, "START TRANSACTION READ WRITE; " + INSERT,
            "SELECT CASE WHEN n > 1 THEN item_add() END FROM (SELECT 1 AS n UNION ALL SELECT 2) AS numbers");
    private static final Dialect POSTGRESQL = new Dialect(
            "LANGUAGE sql AS '" + INSERT + " RETURNING n'; PREPARE item_insert AS " + INSERT,
            "SET default_transaction_read_only = on",
            List.of("/* /* */ ; end */ SELECT $a$; commit$a$; TABLE item"),
            List.of("/* /* */ SET */ " + INSERT, "EXPLAIN ANALYZE " + INSERT, "SELECT 1 INTO item_copy",
                    "EXPLAIN ANALYZE SELECT 1 INTO item_copy", "COPY item FROM STDIN", "SELECT $$'$$; END; " + INSERT,
                    "DECLARE c CURSOR WITH HOLD FOR SELECT item_add()", "RESET transaction_read_only; " + INSERT,
                    "SELECT E'\\'', item_add(), '' FOR UPDATE", "SELECT $a$'$a$, item_add(), '' FOR UPDATE"));
    private static final Dialect MYSQL = new Dialect("READS SQL DATA BEGIN " + INSERT + "; RETURN 1; END",
            "SET SESSION TRANSACTION READ ONLY",
            List.of("/* update */ (SELECT replace('; delete', 'a', 'b') AS `insert` FROM item) -- ; drop",
                    "WITH c AS (SELECT 1) SELECT * FROM c, item FOR UPDATE"),
            List.of("COMMIT; " + INSERT, "SET @a = item_add(), autocommit = 1", "SELECT 1 /*!; DROP TABLE item */",
                    "{call p()}", "SET STATEMENT max_statement_time = 1 FOR TRUNCATE item"));

    private final String table = "item_" + UUID.randomUUID().toString().substring(24);
    private final HikariDataSource pool = new HikariDataSource();
    private Connection connection;

    static Stream<Target> targets() {
        return Stream.of(postgreSql("ACCEDE_TEST_HELD_DIRECT_URL", ""),
                postgreSql("ACCEDE_TEST_DIRECT_URL", "&autosave=always&cleanupSavepoints=true"),
                mySql(Items.Driver.MYSQL), mySql(Items.Driver.MARIADB_PREPARED));
    }

    private static Target postgreSql(String variable, String parameters) {
        String url = Support.variable(variable).replace("postgres://postgres@", "jdbc:postgresql://");
        return new Target(url + "?user=postgres" + parameters, POSTGRESQL);
    }

    private static Target mySql(Items.Driver driver) {
        return new Target(driver.url("ACCEDE_TEST_MARIADB_URL") + "&allowMultiQueries=true", MYSQL);
    }

    private void connect(Target target) throws SQLException {
        pool.setJdbcUrl(target.url);
        pool.setMaximumPoolSize(1);
        var source = new XidDataSource(pool);
        assertFalse(source.canJoin());
        connection = source.getConnection();
        run("CREATE TABLE item (n int)");
        run("CREATE FUNCTION item_add() RETURNS int " + target.dialect.function);
        run("CREATE VIEW item_view AS SELECT item_add()");
    }

    @AfterEach
    void close() throws SQLException {
        // Otherwise its local transaction would count as open in this thread during later tests.
        if (connection != null) {
            connection.close();
        }
        pool.close();
    }

    private String run(String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            statement.setFetchSize(1);
            var rows = statement.execute(sql.replace("item", table)) ? statement.getResultSet() : null;
            return rows != null && rows.next() ? rows.getString(1) : null;
        }
    }

    private static void assertRefused(String what, Executable code) {
        var error = assertThrows(SQLException.class, code, what);
        assertEquals("0A000", error.getSQLState(), what + ": " + error);
        Support.assertContains("bypasses accede proxy", error.getMessage());
    }

    private void tryWrites(Target target) {
        Stream.concat(WRITES.stream(), target.dialect.writes.stream())
                .forEach(write -> assertRefused(write, () -> run(write)));
    }

    @ParameterizedTest
    @MethodSource("targets")
    void writesAreRefusedAndLeaveOrdinaryOnesAlone(Target target) throws Exception {
        connect(target);
        List<Action<SQLException>> beginnings =
                List.of(() -> { }, () -> run("BEGIN"), () -> connection.setAutoCommit(false), connection::rollback);
        for (var begin : beginnings) {
            begin.run();
            run(INSERT);
            Support.ACCEDE.transaction("direct", () -> {
                for (String read : target.dialect.reads) {
                    assertRefused(read, () -> run(read));
                }
                tryWrites(target);
                XidContext.local(() -> run(INSERT));
                tryWrites(target);
                run("COMMIT");
            });
        }
        Support.outlivingRollback(Executors.callable(() -> tryWrites(target))).call();
        assertEquals(String.valueOf(2 * beginnings.size()), run(COUNT));
    }

    @ParameterizedTest
    @MethodSource("targets")
    void readOnlyConnectionMayReadButNotLiftThat(Target target) throws Exception {
        connect(target);
        run(INSERT);
        run(target.dialect.readOnly);
        Support.ACCEDE.transaction("direct", () -> {
            assertEquals("1", run(COUNT));
            for (String read : target.dialect.reads) {
                run(read);
            }
            run("START TRANSACTION READ WRITE");
            tryWrites(target);
            var batch = connection.createStatement();
            batch.addBatch("DELETE FROM " + table);
            assertRefused("a batch", batch::executeBatch);
            assertRefused("prepared", connection.prepareStatement("SELECT " + table + "_add()")::executeQuery);
            var updatable = connection.createStatement(ResultSet.TYPE_FORWARD_ONLY, ResultSet.CONCUR_UPDATABLE);
            assertRefused("updatable", () -> updatable.executeQuery("SELECT * FROM " + table));
            assertRefused("unwrap", () -> connection.unwrap(PGConnection.class));
            run("COMMIT");
        });
        assertEquals("1", run(COUNT));
    }

    @Test
    void promotedStandbyIsGuarded() throws Exception {
        connect(postgreSql("ACCEDE_TEST_HELD_DIRECT_URL", ""));
        // A function that hides PostgreSQL's own gives the answer from before the promotion.
        run("CREATE SCHEMA item; SET search_path = item, pg_catalog, public");
        run("CREATE FUNCTION pg_is_in_recovery() RETURNS bool RETURN true");
        Support.ACCEDE.transaction("direct", () -> assertRefused("promoted", () -> run("SELECT item_add()")));
    }

    @Test
    void captureRefusesRawWritesUnderTheXidButNoLaterOnes() throws Exception {
        String direct = "ACCEDE_TEST_DIRECT_URL";
        try (var rows = new Customers(1, true, direct, direct); var hooked = rows.source.getConnection()) {
            Support.ACCEDE.transaction("direct", () -> {
                var raw = hooked.createStatement().executeQuery("SHOW search_path").getStatement().getConnection();
                assertThrows(SQLException.class, () -> rows.insert(raw.unwrap(BaseConnection.class), "raw"));
                hooked.createStatement().execute("BEGIN");
            });
            hooked.createStatement().execute("ROLLBACK");
            rows.insert(hooked, "ordinary");
            rows.expect("ordinary");
        }
    }
}
