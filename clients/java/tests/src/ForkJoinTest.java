import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;

import accede.Outcome;
import accede.Xid;
import accede.XidContext;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;

class ForkJoinTest {
    private static final Xid FIRST = new Xid(1);
    private static final Xid SECOND = new Xid(2);

    @Test
    void blockedCommonPoolDoesNotDelayATransaction() throws Exception {
        Support.whileCommonPoolIsBlocked(() -> {
            Xid xid = Support.ACCEDE.transaction("commits", Support::xid);
            assertEquals(Outcome.COMMITTED, Support.ACCEDE.outcome(xid));
        });
    }

    @Test
    void taskThatAWaitingWorkerRunsDoesNotJoinTheWaitingTransaction() throws Exception {
        try (var pool = new ForkJoinPool(1, ForkJoinPool.defaultForkJoinWorkerThreadFactory, null, false,
                1, 1, 1, _ -> true, 1, TimeUnit.MINUTES)) {
            CompletableFuture.runAsync(() -> {
                Thread worker = Thread.currentThread();
                var other = CompletableFuture.runAsync(() -> {
                    assertSame(worker, Thread.currentThread());
                    assertNull(Support.xid());
                    assertEquals(SECOND, XidContext.with(SECOND, Support::xid));
                    assertNull(Support.xid());
                }, pool);
                XidContext.with(FIRST, () -> {
                    other.join();
                    assertEquals(FIRST, Support.xid());
                });
                assertNull(Support.xid());
            }, pool).get();
        }
    }
}
