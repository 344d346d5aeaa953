import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;

import accede.Xid;
import accede.XidContext;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

class ExecutorTest {
    private static final Xid FIRST = new Xid(1);
    private static final Xid SECOND = new Xid(2);
    private static final Callable<Xid> READ = Support::xid;

    private final ExecutorService thread = Executors.newSingleThreadExecutor();
    private final ExecutorService propagating = XidContext.propagating(thread);

    @AfterEach
    void stop() {
        propagating.shutdown();
    }

    @Test
    void threadCreatedInATransactionDoesNotInheritIt() throws Exception {
        assertNull(XidContext.with(FIRST, () -> thread.submit(READ).get()));
    }

    @Test
    void eachTaskRunsInTheTransactionOfItsSubmitter() throws Exception {
        assertEquals(FIRST, XidContext.with(FIRST, () -> propagating.submit(READ).get()));
        assertEquals(SECOND, XidContext.with(SECOND, () -> propagating.invokeAny(List.of(READ))));
        XidContext.with(FIRST, () -> propagating.submit(() -> {
            throw Support.SOLD_OUT;
        }));
        assertNull(thread.submit(READ).get());
    }

    @Test
    void taskDoesNotJoinTheTransactionOfTheThreadThatRunsIt() throws Exception {
        Callable<Xid> plain = XidContext.carry(READ);
        XidContext.with(FIRST, () -> {
            assertNull(plain.call());
            assertEquals(FIRST, Support.xid());
        });
    }

    @Test
    void pinnedStageIgnoresWhoCompletesTheOneBefore() {
        var shared = new CompletableFuture<String>();
        var stage = XidContext.with(FIRST,
                () -> shared.thenApplyAsync(value -> Support.xid(), XidContext.pinned(propagating)));
        XidContext.with(SECOND, () -> shared.complete(""));
        assertEquals(FIRST, stage.join());
    }
}
