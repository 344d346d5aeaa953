package accede;

import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;

/** Decides for one call of {@link Accede#transaction} whether its work runs again, in a new transaction. */
final class Rerun {
    private static final long FIRST_PAUSE_NS = TimeUnit.MILLISECONDS.toNanos(20);
    private static final long LONGEST_PAUSE_NS = TimeUnit.SECONDS.toNanos(1);

    private int left;
    private long longestPause = FIRST_PAUSE_NS;
    /** Null unless the current run has begun a transaction. */
    private Transaction current;

    Rerun(int retries) {
        left = retries;
    }

    Transaction follow(Transaction begun) {
        current = begun;
        return begun;
    }

    /** Returns false if the failure is final, and otherwise pauses. */
    boolean awaitAfter(Exception failure) {
        if (left == 0 || current == null || !current.invitesRerun(failure)) {
            return false;
        }
        long pause = ThreadLocalRandom.current().nextLong(longestPause);
        longestPause = Math.min(2 * longestPause, LONGEST_PAUSE_NS);
        left--;
        current = null;
        return Retry.sleep(pause);
    }
}
