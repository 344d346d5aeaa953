package accede;

import java.lang.System.Logger.Level;
import java.sql.SQLException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.IdentityHashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import java.util.function.BooleanSupplier;
import java.util.function.Predicate;

/** One attempt of {@link XidContext#retry}, and the connections that it has used. */
final class Retry {
    private static final System.Logger LOG = System.getLogger(Retry.class.getName());
    private static final TaskLocal<Retry> CURRENT = new TaskLocal<>();
    private static final String ROLLED_BACK = "40000";
    private static final Duration PATIENCE_WITHOUT_DEADLINE = Duration.ofSeconds(10);
    private static final long FIRST_PAUSE_NS = TimeUnit.MILLISECONDS.toNanos(5);
    private static final long LONGEST_PAUSE_NS = TimeUnit.MILLISECONDS.toNanos(250);

    private final Retry outer = CURRENT.get();
    /** For each connection, whether its local transaction began before this attempt. */
    private final Map<BooleanSupplier, Boolean> used = new IdentityHashMap<>();
    private final List<Hook> commitHooks = new ArrayList<>();
    private final Effects effects = new Effects();

    private Retry() {
    }

    /** Called before each use of a connection, always with the same test of whether it is in a local transaction. */
    static void noteUse(BooleanSupplier isInTransaction) {
        for (Retry attempt = CURRENT.get(); attempt != null; attempt = attempt.outer) {
            attempt.used.computeIfAbsent(isInTransaction, BooleanSupplier::getAsBoolean);
        }
    }

    /** Called when a call has failed after a part of it has committed, which no attempt may repeat. */
    static void notePartialWork() {
        noteUse(() -> true);
    }

    static void noteCommitHook(Hook hook) {
        for (Retry attempt = CURRENT.get(); attempt != null; attempt = attempt.outer) {
            attempt.commitHooks.add(hook);
        }
    }

    static <T, E extends Exception> T run(Work<T, E> work) throws E {
        Scope scope = XidContext.scope();
        long end = System.nanoTime() + scope.timeLeft().orElse(PATIENCE_WITHOUT_DEADLINE).toNanos();
        Exception previous = null;
        for (long longest = FIRST_PAUSE_NS;; longest = Math.min(2 * longest, LONGEST_PAUSE_NS)) {
            var attempt = new Retry();
            CURRENT.set(attempt);
            Effects outerEffects = Effects.swap(attempt.effects);
            try {
                return work.run();
            } catch (Exception error) {
                // Late work may have become ordinary during the attempt.
                if (scope != XidContext.scope()) {
                    scope = XidContext.scope();
                    end = System.nanoTime() + PATIENCE_WITHOUT_DEADLINE.toNanos();
                }
                // In held mode, the previous conflict itself has rolled the transaction back.
                if (previous != null && hasState(error, ROLLED_BACK)) {
                    error.addSuppressed(previous);
                    throw error;
                }
                previous = error;
                long pause = ThreadLocalRandom.current().nextLong(longest);
                String objection = isConflict(error) ? attempt.effects.end(scope.xid) : null;
                if (objection != null) {
                    scope.rollBackOnly(objection);
                    LOG.log(Level.WARNING, objection);
                    throw error;
                }
                boolean isWorthIt = isConflict(error)
                        && scope.rollBackReason() == null && !scope.isFinished() && end - System.nanoTime() > pause;
                if (!isWorthIt || !attempt.canRestart() || !sleep(pause)) {
                    throw error;
                }
                scope.conflicts.setUnresolved(false);
                scope.conflicts.noteProgress();
                // The next attempt registers its own.
                Hook.drop(attempt.commitHooks.stream().filter(scope::withdraw).toList());
            } finally {
                CURRENT.set(attempt.outer);
                Effects.swap(outerEffects);
            }
        }
    }

    static boolean isConflict(Throwable error) {
        return hasState(error, "40001") || hasState(error, "40P01");
    }

    private static boolean hasState(Throwable error, String state) {
        return hasCause(error, cause -> cause instanceof SQLException sql && state.equals(sql.getSQLState()));
    }

    static boolean hasCause(Throwable error, Predicate<Throwable> isWanted) {
        return hasCause(error, isWanted, Collections.newSetFromMap(new IdentityHashMap<>()));
    }

    private static boolean hasCause(Throwable error, Predicate<Throwable> isWanted, Set<Throwable> seen) {
        if (error == null || !seen.add(error)) {
            return false;
        }
        return isWanted.test(error) || hasCause(error.getCause(), isWanted, seen)
                || error instanceof SQLException sql && hasCause(sql.getNextException(), isWanted, seen);
    }

    private boolean canRestart() {
        if (used.containsValue(true) || used.keySet().stream().anyMatch(BooleanSupplier::getAsBoolean)) {
            LOG.log(Level.WARNING, "retry cannot repeat a part of a local transaction; begin and end the local"
                    + " transaction inside retry, and do not call retry inside @Transactional");
            return false;
        }
        return true;
    }

    /** Returns false if the thread is interrupted. */
    static boolean sleep(long nanoseconds) {
        try {
            Thread.sleep(Duration.ofNanos(nanoseconds));
            return true;
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            return false;
        }
    }
}
