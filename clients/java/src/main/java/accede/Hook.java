package accede;

import java.lang.System.Logger.Level;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.Semaphore;

/** Code that waits for one outcome of a transaction. It takes one of the process's places until it is settled. */
record Hook(Outcome awaited, Action<?> action) {
    private static final System.Logger LOG = System.getLogger(Hook.class.getName());
    private static final int MAX_WAITING = 10_000;
    private static final Semaphore PLACES = new Semaphore(MAX_WAITING);

    /** The last argument is null unless the hook follows a local transaction. */
    static void register(Scope scope, Outcome awaited, Action<?> action, LocalHooks followed) {
        var hook = new Hook(awaited, Objects.requireNonNull(action));
        if (scope.xid == null) {
            if (followed != null) {
                followed.add(scope, hook);
            } else if (hook.awaitsCommit()) {
                hook.runWithoutXid();
            }
        } else if (!PLACES.tryAcquire()) {
            String reason = MAX_WAITING + " hooks are already waiting for their transactions in this process;"
                    + " check that it reaches ACCEDE_COORDINATOR";
            scope.rollBackOnly(reason);
            throw new IllegalStateException(reason);
        } else if (!scope.keep(hook)) {
            OutcomePoller.watch(scope, List.of(hook));
        } else if (hook.awaitsCommit()) {
            Retry.noteCommitHook(hook);
            if (followed != null) {
                followed.add(scope, hook);
            }
        }
    }

    boolean awaitsCommit() {
        return awaited == Outcome.COMMITTED;
    }

    void runWithoutXid() {
        run("a hook outside any global transaction failed");
    }

    /** Runs the hooks that wait for this outcome, and drops the others. */
    static void settle(Xid xid, List<Hook> hooks, Outcome outcome) {
        drop(hooks);
        for (Hook hook : hooks) {
            if (hook.awaited == outcome) {
                hook.run("a hook failed after transaction " + xid + " had " + outcome);
            }
        }
    }

    static void drop(List<Hook> hooks) {
        PLACES.release(hooks.size());
    }

    private void run(String complaint) {
        try {
            XidContext.local(action);
        } catch (Throwable error) {
            if (error instanceof InterruptedException) {
                Thread.currentThread().interrupt();
            }
            LOG.log(Level.ERROR, complaint, error);
        }
    }
}
