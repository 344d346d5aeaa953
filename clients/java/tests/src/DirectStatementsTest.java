import static org.junit.jupiter.api.Assertions.assertDoesNotThrow;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.XidDataSource;
import com.zaxxer.hikari.HikariDataSource;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.stream.Stream;
import org.junit.jupiter.api.function.Executable;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.Arguments;
import org.junit.jupiter.params.provider.MethodSource;

/** The verdicts that the bypass guards of all packages must give. */
class DirectStatementsTest {
    static Stream<Arguments> servers() {
        String postgreSql = Support.variable("ACCEDE_TEST_DIRECT_URL");
        String mariaDb = "ACCEDE_TEST_MARIADB_URL";
        return Stream.of(
                Arguments.of("postgresql",
                        postgreSql.replace("postgres://postgres@", "jdbc:postgresql://") + "?user=postgres"),
                Arguments.of("mysql", Items.Driver.MYSQL.url(mariaDb) + "&allowMultiQueries=true"),
                Arguments.of("mysql", Items.Driver.MARIADB.url(mariaDb) + "&allowMultiQueries=true"));
    }

    /** Returns the verdict and the text of each line. */
    private static List<String[]> lines(String section) throws IOException {
        return Files.readAllLines(Path.of(System.getProperty("repository"), "clients/testing/direct-statements.txt"))
                .stream().dropWhile(line -> !line.equals("[" + section + "]")).skip(1)
                .takeWhile(line -> !line.startsWith("[")).filter(line -> !line.isEmpty() && !line.startsWith("#"))
                .map(line -> line.split(" +", 2)).toList();
    }

    @ParameterizedTest
    @MethodSource("servers")
    void sharedStatementsGetTheirVerdicts(String section, String url) throws Exception {
        List<String[]> lines = lines(section);
        assertFalse(lines.isEmpty());
        try (var pool = new HikariDataSource(); var source = new XidDataSource(pool)) {
            pool.setJdbcUrl(url);
            pool.setMaximumPoolSize(1);
            try (var connection = source.getConnection(); var statement = connection.createStatement()) {
                for (String[] line : lines) {
                    if (line[0].equals("setup")) {
                        statement.execute(line[1]);
                    } else {
                        Support.ACCEDE.transaction("direct", () -> check(connection, line[0], line[1]));
                    }
                }
                assertFalse(statement.executeQuery("SELECT 1 FROM ledger WHERE account = 'direct'").next());
            }
        }
    }

    private static void check(Connection connection, String verdict, String sql) throws SQLException {
        try (var statement = connection.createStatement()) {
            Executable send = () -> statement.execute(sql);
            for (boolean autoCommit : new boolean[] {true, false}) {
                connection.setAutoCommit(autoCommit);
                if (verdict.equals("runs")) {
                    assertDoesNotThrow(send, sql);
                } else {
                    assertEquals("refused", verdict);
                    Support.assertContains("bypasses accede proxy",
                            assertThrows(SQLException.class, send, sql).getMessage());
                }
            }
        }
        // This commits whatever the guard has let through.
        connection.setAutoCommit(true);
    }
}
