import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTimeoutPreemptively;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Outcome;
import accede.Xid;
import accede.XidContext;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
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

    @Test
    void virtualThreadHasATransactionOnlyIfItIsCarried() throws Exception {
        try (var plain = Executors.newVirtualThreadPerTaskExecutor()) {
            assertNull(XidContext.with(FIRST, () -> plain.submit(READ).get()));
            assertEquals(FIRST, XidContext.with(FIRST, () -> XidContext.propagating(plain).submit(READ).get()));
        }
    }

    @Test
    void interruptedVirtualThreadRollsBack() throws Exception {
        try (var rows = new Customers(1, true); var virtual = Executors.newVirtualThreadPerTaskExecutor()) {
            virtual.submit(() -> {
                Support.ACCEDE.transaction("commits", () -> rows.insert("kept"));
                var xid = new CompletableFuture<Xid>();
                assertThrows(CancellationException.class, () -> Support.ACCEDE.transaction("is interrupted", () -> {
                    xid.complete(Support.xid());
                    rows.insert("undone");
                    Thread.currentThread().interrupt();
                }));
                assertTrue(Thread.interrupted());
                assertEquals(Outcome.ROLLED_BACK, Support.ACCEDE.outcome(xid.get()));
                return null;
            }).get();
            rows.expect("kept");
        }
    }

    @Test
    void closingTheWrapperDoesWhatClosingThePoolDoes() {
        propagating.close();
        assertTrue(thread.isTerminated());
        // This pool never terminates.
        assertTimeoutPreemptively(Duration.ofMinutes(1), XidContext.propagating(ForkJoinPool.commonPool())::close);
    }
}
