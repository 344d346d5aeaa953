import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.XidContext;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.Flow;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

class ReturnedWorkTest {
    private final Accede accede = Support.ACCEDE;
    private final Customers rows = new Customers(1, true);

    @AfterEach
    void stop() {
        rows.close();
    }

    /** Reads, and returns whether a write then passes. */
    private boolean writes(String name) {
        try (var connection = rows.source.getConnection()) {
            connection.createStatement().execute("SELECT 1 FROM customer LIMIT 1");
            try {
                rows.insert(connection, name);
                return true;
            } catch (SQLException refused) {
                return false;
            }
        } catch (SQLException failure) {
            throw new IllegalStateException(failure);
        }
    }

    @Test
    void publisherRollsBack() throws Exception {
        Flow.Publisher<String> publisher = subscriber -> writes("later");
        Support.assertRolledBack("block()", () -> accede.transaction("publishes", () -> {
            rows.insert("first");
            return publisher;
        }));
        rows.expect();
    }

    @Test
    void lazyResultCanReadAfterTheCommitButNotWrite() throws Exception {
        Stream<String> stream = accede.transaction("streams", () -> Stream.of("lazy").filter(name -> !writes(name)));
        // The consumer's own stages are not the transaction's.
        assertEquals(List.of("lazy"), XidContext.local(() -> stream.filter(name -> writes("own")).toList()));
        Runnable task = accede.transaction("defers", () -> XidContext.carry((Runnable) () -> writes("carried")));
        task.run();
        rows.expect("own");
    }

    @Test
    void streamOfDataWorksAndIsClosed() throws Exception {
        var isClosed = new AtomicBoolean();
        try (IntStream numbers =
                accede.transaction("counts", () -> IntStream.range(0, 4).onClose(() -> isClosed.set(true)))) {
            assertEquals(6, numbers.sum());
        }
        assertTrue(isClosed.get());
    }
}
