import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import accede.Accede;
import accede.ActionException;
import accede.Actions;
import accede.DefinedAction;
import accede.OutcomeUnknownException;
import accede.Step;
import accede.XidContext;
import java.sql.SQLException;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.AfterAll;
import org.junit.jupiter.api.BeforeAll;
import org.junit.jupiter.api.Test;

class SagaTest {
    private static final Accede ACCEDE = Support.ACCEDE;
    private static Receiver receiver;

    private final List<String> heard = new CopyOnWriteArrayList<>();
    private final String path = "/" + UUID.randomUUID();
    private final Actions actions = receiver.actions(ACCEDE, path);
    private final DefinedAction<String, String, RuntimeException> book = actions
            .define("book", String.class, String.class)
            .cancel((call, what) -> heard.add("cancel " + what))
            .run((call, what) -> {
                heard.add(what);
                return what;
            });

    @BeforeAll
    static void start() {
        receiver = new Receiver();
    }

    @AfterAll
    static void stop() {
        receiver.close();
    }

    private Step step(String what) {
        return book.step(what).label(what);
    }

    @Test
    void resultsHaveTheNamesOfOwnAndForeignSteps() {
        var results = ACCEDE.runSaga("trip", step("car"), Step.of(Receiver.URL + path, "book", "hotel"));
        assertEquals("car", results.get("book#car", String.class));
        assertEquals("hotel", results.get("book", String.class));
        assertThrows(IllegalArgumentException.class, () -> results.get("train", String.class));
    }

    @Test
    void retryDoesNotRepeatASagaThatHasCommitted() {
        Support.assertSqlState("40001", () -> XidContext.retry(() -> {
            ACCEDE.runSaga("trip", step("flight"));
            throw new SQLException("conflict", heard.size() == 1 ? "40001" : "23505");
        }));
    }

    @Test
    void badPlanRunsNothing() {
        var confirmed = actions.define("charge", Void.class, Void.class).confirm((call, none) -> { })
                .cancel((call, none) -> { }).run((call, none) -> null);
        assertThrows(ActionException.class, () -> confirmed.step(null));
        for (Step bad : List.of(Step.of("http://127.0.0.1:1", "book", 1), Step.of(Receiver.URL, "book", Double.NaN))) {
            assertThrows(ActionException.class, () -> ACCEDE.runSaga("trip", step("flight"), bad));
        }
        assertEquals(List.of(), heard);
    }

    @Test
    void refusalWithoutAConfirmedRollbackIsAnUnknownOutcome() {
        try (var relay = new Relay()) {
            relay.failing.put("Transactions/StartSaga", 403);
            relay.failing.put("Transactions/RollBack", 403);
            assertThrows(OutcomeUnknownException.class, () -> relay.client.runSaga("trip", step("flight")));
        }
    }
}
