import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.XidContext;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.Flow;
import java.util.concurrent.FutureTask;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Supplier;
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
    void lazyResultIsReturnedAsItIsAndLeavesLateWorkAlone() throws Exception {
        Runnable nothing = () -> { };
        var done = new FutureTask<>(nothing, "tea");
        done.run();
        for (Object result : List.of(Stream.of("tea"), nothing, (Supplier<String>) () -> "tea", done)) {
            var late = new AtomicReference<Runnable>();
            var hasWritten = new AtomicBoolean();
            assertSame(result, accede.transaction("returns", () -> {
                late.set(XidContext.carry((Runnable) () -> hasWritten.set(writes("late " + result.hashCode()))));
                return result;
            }));
            late.get().run();
            assertTrue(hasWritten.get());
        }
    }
}
