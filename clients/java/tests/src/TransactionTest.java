import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import accede.Accede;
import accede.Action;
import accede.BeginException;
import accede.Outcome;
import accede.OutcomeUnknownException;
import accede.RolledBackException;
import accede.Xid;
import accede.XidContext;
import java.io.IOException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class TransactionTest {
    private final Accede accede = Support.ACCEDE;
    private Xid xid;

    @Test
    void successCommits() throws Exception {
        xid = accede.transaction("\"für\" \\ 😀", Support::xid);
        Support.assertContains("(\"für\" \\ 😀) has committed", Support.why(xid));
        assertNull(Support.xid());
    }

    @Test
    void checkedExceptionRollsBackAndKeepsItsType() throws Exception {
        var thrown = new IOException("sold\n\0out " + "😀".repeat(1 << 20));
        try {
            accede.transaction("fails", () -> {
                xid = Support.xid();
                throw thrown;
            });
            fail();
        } catch (IOException caught) {
            assertSame(thrown, caught);
        }
        Support.assertContains("requested it: sold out 😀", Support.why(xid));
        assertNull(Support.xid());
    }

    @Test
    void errorRollsBack() throws Exception {
        assertThrows(StackOverflowError.class, () -> accede.transaction("fails", () -> {
            xid = Support.xid();
            throw new StackOverflowError();
        }));
        Support.assertContains("requested it: java.lang.StackOverflowError", Support.why(xid));
    }

    @Test
    void interruptRollsBackAndStaysSet() throws Exception {
        assertThrows(CancellationException.class, () -> accede.transaction("interrupted", () -> {
            xid = Support.xid();
            Thread.currentThread().interrupt();
        }));
        assertTrue(Thread.interrupted());
        Support.assertContains("has rolled back", Support.why(xid));
    }

    @Test
    void nestedTransactionJoinsUnlessSuspended() throws Exception {
        Xid outer = accede.transaction("outer", () -> {
            assertEquals(Support.xid(), accede.transaction("joined", Support::xid));
            XidContext.suspend(() -> Support.rollBack(() -> xid = Support.xid()));
            return Support.xid();
        });
        Support.assertContains("has committed", Support.why(outer));
        Support.assertContains("has rolled back", Support.why(xid));
    }

    @Test
    void timeoutIsReportedAsRolledBack() {
        var timeout = Duration.ofMillis(1);
        var error = assertThrows(RolledBackException.class, () -> accede.transaction("slow", timeout, () -> {
            xid = Support.xid();
            Support.await("it times out", () -> Support.why(xid).contains("has rolled back"));
        }));
        assertEquals(xid, error.xid());
        assertEquals("TIMED_OUT", error.reason());
    }

    @Test
    void workDoesNotRunIfBeginFails() {
        assertCannotBegin("at most 128", "n".repeat(129), Duration.ofSeconds(1));
        assertCannotBegin("is not between", "n", Duration.ZERO);
        assertCannotBegin("is not between", "n", Duration.ofSeconds(Long.MAX_VALUE));
    }

    private void assertCannotBegin(String part, String name, Duration timeout) {
        var error = assertThrows(BeginException.class, () -> accede.transaction(name, timeout, () -> fail()));
        Support.assertContains(part, error.getMessage());
    }

    @Test
    void firstReasonForRollbackOnlyWins() {
        assertEquals("first", Support.assertRollsBack("first", () -> {
            Xid own = Support.xid();
            // A thread that was handed only the XID.
            CompletableFuture.runAsync(() -> XidContext.with(own, () -> XidContext.rollBackOnly("first"))).join();
            XidContext.rollBackOnly("second");
        }));
        assertThrows(IllegalStateException.class, () -> XidContext.rollBackOnly("outside"));
    }

    @Test
    void rollbackOnlyInABorrowedTransactionIsNotLost() throws Exception {
        Support.assertRolledBack("borrowed",
                () -> XidContext.with(Support.begin(), () -> XidContext.rollBackOnly("borrowed")));
    }

    @Test
    void finishedTransactionIsNotJoined() throws Exception {
        Callable<Xid> begin = () -> accede.transaction("next", Support::xid);
        Callable<Xid> leaked = accede.transaction("leaks", () -> {
            xid = Support.xid();
            return List.of(XidContext.carry(begin));
        }).get(0);
        assertNotEquals(xid, leaked.call());
    }

    @ParameterizedTest
    @ValueSource(booleans = {true, false})
    void innerTransactionThatIsStillRunningRollsBack(boolean isBorrowed) throws Exception {
        var entered = new CompletableFuture<Void>();
        var release = new CompletableFuture<Void>();
        Action<Exception> detach = () -> {
            new Thread(XidContext.carry((Runnable) () -> accede.transaction("detached", () -> {
                entered.complete(null);
                release.join();
            }))).start();
            entered.join();
        };
        try {
            Support.assertRolledBack("\"detached\" was still running", isBorrowed
                    ? () -> XidContext.with(Support.begin(), detach) : () -> accede.transaction("outer", detach));
        } finally {
            release.complete(null);
        }
    }

    @Test
    void transactionCanBeEndedAndLookedUpByItsXid() throws Exception {
        xid = Support.begin();
        assertEquals("active", accede.outcome(xid).toString());
        assertEquals("rolled back", accede.rollBack(xid, "by hand", Duration.ofSeconds(30)).toString());
        assertEquals(Outcome.COMMITTED, accede.rollBack(accede.transaction("commits", Support::xid), "too late"));
        assertThrows(OutcomeUnknownException.class, () -> accede.outcome(new Xid(7)));
    }
}
