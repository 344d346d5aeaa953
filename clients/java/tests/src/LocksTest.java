import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import accede.Accede;
import accede.BeginException;
import accede.HeldLock;
import accede.LockLostException;
import accede.NamedLock;
import accede.Outcome;
import accede.RolledBackException;
import accede.XidContext;
import java.io.UncheckedIOException;
import java.time.Duration;
import java.util.UUID;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.Test;

class LocksTest {
    private static final Accede ACCEDE = Support.ACCEDE;
    private static final Duration TERM = Duration.ofSeconds(3);

    private final String name = UUID.randomUUID().toString();
    private final NamedLock lock = ACCEDE.lock(name).waiting(Duration.ZERO);
    private final ExecutorService others = Executors.newCachedThreadPool();

    @AfterEach
    void stop() {
        others.shutdown();
    }

    @Test
    void transactionInAnyThreadCannotCommitAfterTheLoss() throws Exception {
        try (var relay = new Relay(); var rows = new Customers(1, true)) {
            assertThrows(LockLostException.class, () -> relay.client.lock(name).term(TERM).run(held -> {
                Callable<Void> late = () -> XidContext.local(() -> ACCEDE.transaction("close", () -> {
                    rows.insert("undone");
                    relay.failing.put("Locks/Renew", 503);
                    Support.await("the lock is lost", held::isLost);
                    Support.await("it has expired", () -> ACCEDE.outcome(Support.xid()) != Outcome.ACTIVE);
                    return null;
                }));
                var failure = assertThrows(Exception.class, others.submit(XidContext.carry(late))::get).getCause();
                assertEquals("LOCK_LOST", ((RolledBackException) failure).code());
                assertThrows(BeginException.class, () -> ACCEDE.transaction("later", () -> { }));
            }));
            rows.expect();
        }
    }

    @Test
    void refusedRenewalLosesTheLockButHidesNoOtherError() {
        try (var relay = new Relay()) {
            assertSame(Support.SOLD_OUT, assertThrows(Exception.class, () -> relay.client.lock(name).term(TERM).run(
                    held -> ACCEDE.lock(name + "-inner").run(inner -> {
                        relay.failing.put("Locks/Renew", 409);
                        Support.await("both are lost", inner::isLost);
                        throw Support.SOLD_OUT;
                    }))));
        }
    }

    @Test
    void failedTakeDoesNotPassForABusyLock() {
        try (var relay = new Relay()) {
            relay.failing.put("Locks/Take", 403);
            assertThrows(UncheckedIOException.class, () -> relay.client.lock(name).call(HeldLock::token));
        }
    }

    @Test
    void interruptEndsTheWait() throws Exception {
        lock.run(held -> others.submit(() -> {
            Thread.currentThread().interrupt();
            assertThrows(CancellationException.class, () -> lock.waiting(Duration.ofHours(1)).call(HeldLock::token));
            assertTrue(Thread.interrupted());
        }).get());
    }
}
