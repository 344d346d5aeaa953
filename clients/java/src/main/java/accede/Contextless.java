package accede;

import java.lang.System.Logger.Level;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;

/** Decides whether code without a context may write. It may, as long as it cannot have lost an XID. */
final class Contextless {
    private static final System.Logger LOG = System.getLogger(XidContext.class.getName());
    /** The requests in flight that may write, and whose callers have no context. Any thread may be theirs. */
    private static final AtomicInteger LOST_REQUESTS = new AtomicInteger();
    private static final AtomicBoolean HAS_WARNED = new AtomicBoolean();

    private static volatile boolean hasHadXid;
    private static volatile boolean isServing;

    private Contextless() {
    }

    static boolean isOrdinary() {
        return !hasHadXid && LOST_REQUESTS.get() == 0;
    }

    /** Must precede any code that runs under an XID. */
    static void noteXid() {
        hasHadXid = true;
    }

    /** Returns what to run when the request has ended, which is safe to repeat. */
    static Runnable noteLostRequest() {
        LOST_REQUESTS.incrementAndGet();
        var hasEnded = new AtomicBoolean();
        return () -> {
            if (!hasEnded.getAndSet(true)) {
                LOST_REQUESTS.decrementAndGet();
            }
        };
    }

    /** From now on, a transaction may reach this process at any time. */
    static void noteServing() {
        isServing = true;
    }

    /** Whether a write that passes only by {@link #isOrdinary} should call {@link #warn}. */
    static boolean awaitsWarning() {
        return isServing && !HAS_WARNED.get();
    }

    static void warn() {
        if (!HAS_WARNED.getAndSet(true)) {
            LOG.log(Level.WARNING, "a write has no XID and no mark, so it will be refused once this process has taken"
                    + " part in a global transaction; run its code in XidContext.job or XidContext.local, or pass"
                    + " its task through XidContext.carry", new Throwable("the write was made here"));
        }
    }
}
