import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.Xid;
import accede.XidContext;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.Test;

class HookTest {
    private static final Duration PATIENCE = Duration.ofMinutes(1);

    private final List<String> ran = new CopyOnWriteArrayList<>();

    private void register(String name) {
        XidContext.afterCommit(() -> ran.add(name + " committed"));
        XidContext.afterRollback(() -> ran.add(name + " rolled back"));
    }

    @Test
    void hooksOfABorrowedTransactionRunInOrderAfterItsDecision() throws Exception {
        Xid xid = Support.begin();
        XidContext.with(xid, () -> register("first"));
        XidContext.with(xid, () -> register("second"));
        assertEquals(List.of(), ran);
        Support.ACCEDE.commit(xid);
        assertTrue(Accede.awaitHooks(PATIENCE));
        assertEquals(List.of("first committed", "second committed"), ran);
    }

    @Test
    void hookFromAFinishedScopeStillFollowsItsOutcome() {
        Support.ACCEDE.transaction("leaks", () -> XidContext.carry(() -> register("late"))).run();
        assertTrue(Accede.awaitHooks(PATIENCE));
        assertEquals(List.of("late committed"), ran);
    }

    @Test
    void hooksOfAnUnknownXidAreDropped() {
        XidContext.with(new Xid(7), () -> register("unknown"));
        assertTrue(Accede.awaitHooks(PATIENCE));
        assertEquals(List.of(), ran);
    }

    @Test
    void waitingHooksAreBounded() {
        assertTrue(Accede.awaitHooks(PATIENCE));
        Support.assertRollsBack("10000 hooks", () -> {
            for (int n = 0; n < 5_000; n++) {
                register("many");
            }
            assertThrows(IllegalStateException.class, () -> register("too many"));
        });
        assertEquals(5_000, ran.size());
        Support.ACCEDE.transaction("has room again", () -> register("next"));
    }
}
