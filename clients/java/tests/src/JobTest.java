import static org.junit.jupiter.api.Assertions.assertEquals;

import accede.StrictCall;
import accede.XidContext;
import java.sql.SQLException;
import java.util.Map;
import java.util.concurrent.Callable;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Jobs in a process that has had an XID. */
class JobTest {
    private static final Customers FIXTURES = new Customers(1, true);

    private final Customers rows = new Customers(2, true);

    @BeforeAll
    @AfterAll
    static void fixtureOfTheClassIsAJob() throws SQLException {
        FIXTURES.insert("class " + System.nanoTime());
    }

    @BeforeEach
    @AfterEach
    void fixtureIsAJob() throws SQLException {
        FIXTURES.insert("test " + System.nanoTime());
    }

    private Callable<Void> inserting(String name) {
        return () -> {
            rows.insert(name);
            return null;
        };
    }

    @Test
    void jobIsOrdinaryUnlessItIsCalledInATransaction() throws Exception {
        try (rows) {
            Support.assertSqlState("0A000", () -> rows.insert("unmarked"));
            XidContext.job(() -> {
                rows.insert("job");
                assertEquals(Map.of(), StrictCall.headers("POST"));
                Support.inNewThread(XidContext.carry(inserting("carried")));
                Support.rollBack(() -> {
                    XidContext.job(() -> rows.insert("joined"));
                    XidContext.local(() -> XidContext.job(() -> rows.insert("audit")));
                    Support.assertSqlState("0A000", () -> Support.inNewThread(inserting("thread")));
                });
            });
            Callable<Void> late = Support.outlivingRollback(() -> XidContext.job(inserting("late")::call));
            Support.assertSqlState("0A000", late::call);
            rows.expect("job", "carried", "audit");
        }
    }

    @Test
    void onlyAnExplicitMarkReachesTheCaptureOnADirectConnection() throws Exception {
        try (var direct = Customers.plain("DIRECT")) {
            XidContext.job(() -> direct.insert("job"));
            Support.assertSqlState("0A000", () -> XidContext.local(() -> direct.insert("local")));
            direct.expect("job");
        }
    }
}
