import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static org.junit.jupiter.api.Assertions.fail;

import accede.Accede;
import accede.BeginException;
import accede.RolledBackException;
import accede.Xid;
import accede.XidContext;
import java.io.IOException;
import java.time.Duration;
import java.util.concurrent.CancellationException;
import org.junit.jupiter.api.Test;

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
            Support.rollBack(() -> { });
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
}
