import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.Accede;
import accede.Action;
import accede.Key;
import accede.KeyReusedException;
import accede.OutcomeUnknownException;
import com.fasterxml.jackson.annotation.JsonIgnore;
import java.math.BigDecimal;
import java.nio.ByteBuffer;
import java.security.MessageDigest;
import java.sql.Date;
import java.sql.SQLException;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class KeysTest {
    private static final Accede ACCEDE = Support.ACCEDE;
    private static final Receipt RECEIPT = new Receipt(1L << 60, new BigDecimal("19.90"));

    private final String id = UUID.randomUUID().toString();
    private final AtomicInteger runs = new AtomicInteger();
    private final Customers rows = new Customers(1, true);

    record Receipt(long number, BigDecimal total) {
    }

    record Login(String user, @JsonIgnore String password) {
    }

    @AfterEach
    void close() {
        rows.close();
    }

    private Key<Receipt> key(Object request) {
        return Key.of(id, request, Receipt.class).database(rows.source);
    }

    private Receipt place() throws SQLException {
        rows.insert("order" + runs.incrementAndGet());
        return RECEIPT;
    }

    /** Leaves a key as it is a day later, since the coordinator never hears of one in a joined transaction. */
    private void placeAndForget() throws SQLException {
        ACCEDE.transaction("outer", () -> ACCEDE.transaction("order", key("tea"), this::place));
    }

    @Test
    void coordinatorAloneRemembersAKeyForEachName() throws Exception {
        Key<Receipt> key = key("tea").withoutDatabase();
        assertEquals(RECEIPT, ACCEDE.transaction("order", key, this::place));
        assertEquals(RECEIPT, ACCEDE.transaction("order", key, this::place));
        assertThrows(KeyReusedException.class, () -> ACCEDE.transaction("order", key("coffee"), this::place));
        rows.expect("order1");
        ACCEDE.transaction("another name", key, this::place);
        ACCEDE.transaction("order", Key.of(null, "tea", Receipt.class), this::place);
        rows.expect("order1", "order2", "order3");
    }

    @Test
    void databaseRemembersWithAutoCommitOff() throws Exception {
        rows.pool.setAutoCommit(false);
        Support.rollBack(() -> ACCEDE.transaction("order", key("coffee"), this::place));
        placeAndForget();
        assertThrows(KeyReusedException.class, () -> ACCEDE.transaction("order", key("coffee"), this::place));
        placeAndForget();
        assertEquals(RECEIPT, ACCEDE.transaction("order", key("tea"), this::place));
        assertEquals(RECEIPT, ACCEDE.transaction("order", key("tea").withoutDatabase(), this::place));
        rows.expect("order2");
    }

    @Test
    void rowWithoutAResultReadsAsNull() throws Exception {
        var sha = MessageDigest.getInstance("SHA-256");
        var digest = ByteBuffer.wrap(sha.digest(("accede-key\0order\0" + id).getBytes(UTF_8)));
        long content = ByteBuffer.wrap(sha.digest("\"tea\"".getBytes(UTF_8))).getLong();
        try (var direct = Customers.driver("ACCEDE_TEST_DIRECT_URL").getConnection();
                var insert = direct.prepareStatement("INSERT INTO accede_answer VALUES (?, ?)")) {
            insert.setObject(1, new UUID(digest.getLong(), digest.getLong()));
            insert.setBytes(2, ("{\"content\": \"" + Long.toUnsignedString(content) + "\"}").getBytes(UTF_8));
            insert.executeUpdate();
        }
        assertNull(ACCEDE.transaction("order", key("tea"), this::place));
    }

    @Test
    void eachRetryClaimsTheKeyAgain() throws Exception {
        ACCEDE.withRetries(1).transaction("order", key("tea"), () -> {
            place();
            if (runs.get() == 1) {
                throw new SQLException("deadlock", "40P01");
            }
            return RECEIPT;
        });
        ACCEDE.transaction("order", key("tea"), this::place);
        rows.expect("order2");
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void commitByHandAfterAnUnknownOutcomeNeverInventsAResult(boolean hasDatabase) throws Exception {
        Key<Receipt> key = hasDatabase ? key("tea") : key("tea").withoutDatabase();
        try (var relay = new Relay()) {
            relay.failing.put("Keys/Commit", 403);
            ACCEDE.commit(assertThrows(OutcomeUnknownException.class,
                    () -> relay.client.transaction("order", key, this::place)).xid());
        }
        if (hasDatabase) {
            assertEquals(RECEIPT, ACCEDE.transaction("order", key, this::place));
        } else {
            Support.assertContains("without its result", assertThrows(IllegalStateException.class,
                    () -> ACCEDE.transaction("order", key, this::place)).getMessage());
        }
        rows.expect("order1");
    }

    @Test
    void resultThatADuplicateWouldNotGetBackRollsBack() throws Exception {
        var key = Key.of(id, "tea", Object.class).database(rows.source);
        Support.assertRolledBack("does not survive JSON", () -> ACCEDE.transaction("order", key, this::place));
        Support.assertRolledBack("the limit is 65536",
                () -> ACCEDE.transaction("order", key, () -> "x".repeat(65_535)));
        rows.expect();
    }

    @ParameterizedTest
    @ValueSource(strings = {"rollback", "rollback before a flush", "close", "commit"})
    void joinedKeyCommitsOnlyWithTheLocalTransactionAroundIt(String end) throws Exception {
        rows.pool.setMaximumPoolSize(2);
        Action<Exception> request = () -> {
            try (var connection = rows.source.getConnection()) {
                connection.setAutoCommit(false);
                ACCEDE.transaction("order", Key.of(id, "tea").database(rows.source), () -> {
                    if (!end.endsWith("flush")) {
                        rows.insert(connection, "order");
                    }
                });
                if (end.equals("commit")) {
                    connection.commit();
                } else if (end.startsWith("rollback")) {
                    connection.rollback();
                }
            }
        };
        if (end.equals("commit")) {
            ACCEDE.transaction("outer", request);
            rows.expect("order");
        } else {
            Support.assertRollsBack("result was stored", request);
        }
    }

    @Test
    void requestsThatDifferOnlyInsideAClassOfTheJdkAreNotTakenForEqual() throws Exception {
        ACCEDE.transaction("order", key(Date.valueOf("2027-01-01")), this::place);
        assertThrows(KeyReusedException.class,
                () -> ACCEDE.transaction("order", key(Date.valueOf("2027-01-02")), this::place));
        assertThrows(IllegalArgumentException.class, () -> key(ByteBuffer.wrap(new byte[] {1})));
    }

    @Test
    void requestsAreComparedByAllTheirFieldsAndInNoOrderOfSets() throws Exception {
        ACCEDE.transaction("set", key(new LinkedHashSet<>(List.of(1, 2))), this::place);
        ACCEDE.transaction("set", key(new LinkedHashSet<>(List.of(2, 1))), this::place);
        ACCEDE.transaction("login", key(new Login("ada", "one")), this::place);
        assertThrows(KeyReusedException.class,
                () -> ACCEDE.transaction("login", key(new Login("ada", "two")), this::place));
        assertEquals(2, runs.get());
    }

    @Test
    void keyIsNeverSilentlyWeaker() throws Exception {
        for (String bad : List.of("", "\u00e9".repeat(128), "\ud800")) {
            assertThrows(IllegalArgumentException.class, () -> Key.of(bad, "tea"));
        }
        Support.assertContains("pass as the request",
                assertThrows(IllegalArgumentException.class, () -> Key.of(id, List.of(System.in))).getMessage());
        try (var second = new Customers(1, true)) {
            assertFails("Key.database", Key.of(id, "tea", Receipt.class));
            assertFails("XidDataSource", key("tea").database(second.pool));
        }
        Support.assertRollsBack("joins another", () -> assertFails("joins another", key("tea").withoutDatabase()));
        rows.expect();
    }

    @Test
    void defaultDatabaseIsTheOneThatTheProcessHas() throws Exception {
        String withoutJackson = System.getProperty("java.class.path").replaceAll("[^:]*jackson[^:/]*\\.jar", "absent");
        var service = new ProcessBuilder(ProcessHandle.current().info().command().orElseThrow(),
                "-XX:TieredStopAtLevel=1", "-Djava.io.tmpdir=" + System.getProperty("java.io.tmpdir"),
                "-cp", withoutJackson, "BareService").redirectErrorStream(true).start();
        String output = new String(service.getInputStream().readAllBytes(), UTF_8);
        assertEquals(0, service.waitFor(), output);
    }

    private void assertFails(String message, Key<Receipt> key) {
        Support.assertContains(message, assertThrows(IllegalStateException.class,
                () -> ACCEDE.transaction("order", key, this::place)).getMessage());
    }
}
