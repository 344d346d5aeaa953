package accede;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;

/**
 * Runs the hooks, and releases the {@link LateWork}, of one transaction that is decided elsewhere. One thread polls for
 * all such transactions.
 */
final class OutcomePoller {
    private static final System.Logger LOG = System.getLogger(OutcomePoller.class.getName());
    private static final long FIRST_PAUSE_MS = 10;
    private static final long LONGEST_PAUSE_MS = 1_000;
    private static final Duration PATIENCE = Duration.ofSeconds(2);
    private static final Duration LATE_WORK_PATIENCE = Duration.ofSeconds(10);
    private static final Duration KEPT_AFTER_DEADLINE = Duration.ofMinutes(10);
    private static final Duration KEPT_WITHOUT_DEADLINE = Duration.ofDays(1);
    private static final Duration EXIT_WAIT = Duration.ofSeconds(2);

    private static final ScheduledExecutorService POLLING =
            Executors.newSingleThreadScheduledExecutor(task -> daemon(task, "accede-outcomes"));
    private static final ExecutorService RUNNERS = Executors.newFixedThreadPool(4, task -> daemon(task, "accede-hook"));
    /** Its monitor also guards {@link #unsettled} and each poller's hooks and late work. */
    private static final Map<Xid, OutcomePoller> WAITING = new HashMap<>();
    /** The pollers that wait, or whose hooks are running. */
    private static int unsettled;
    /** Keeps an outage to one warning. Only the polling thread uses it. */
    private static boolean hasWarned;

    private final Xid xid;
    private final Accede client;
    private final long giveUpAt;
    private final List<Hook> hooks = new ArrayList<>();
    private final List<LateWork> lateWork = new ArrayList<>();
    private long silentSince = System.nanoTime();
    private long pauseMs = FIRST_PAUSE_MS;

    static {
        try {
            Runtime.getRuntime().addShutdownHook(new Thread(() -> awaitIdle(EXIT_WAIT), "accede-exit"));
        } catch (IllegalStateException alreadyExiting) {
            // The hooks still run if the process lives long enough.
        }
    }

    private OutcomePoller(Scope scope) {
        xid = scope.xid;
        client = scope.client;
        giveUpAt = System.nanoTime()
                + scope.timeLeft().map(KEPT_AFTER_DEADLINE::plus).orElse(KEPT_WITHOUT_DEADLINE).toNanos();
    }

    static Thread daemon(Runnable task, String name) {
        var thread = new Thread(null, task, name, 0, false);
        thread.setDaemon(true);
        return thread;
    }

    /** Takes over the hooks of a finished scope. */
    static void watch(Scope scope) {
        watch(scope, scope.takeHooks());
    }

    static void watch(Scope scope, List<Hook> hooks) {
        if (hooks.isEmpty()) {
            return;
        }
        synchronized (WAITING) {
            of(scope).hooks.addAll(hooks);
        }
    }

    static void watch(Scope scope, LateWork late) {
        synchronized (WAITING) {
            of(scope).lateWork.add(late);
        }
    }

    private static OutcomePoller of(Scope scope) {
        return WAITING.computeIfAbsent(scope.xid, xid -> {
            var poller = new OutcomePoller(scope);
            unsettled++;
            poller.schedule();
            return poller;
        });
    }

    /** Waits until no hook waits or runs, and returns whether that happened in time. */
    static boolean awaitIdle(Duration timeout) {
        long end = System.nanoTime() + timeout.toNanos();
        synchronized (WAITING) {
            try {
                while (unsettled > 0 && end - System.nanoTime() > 0) {
                    TimeUnit.NANOSECONDS.timedWait(WAITING, end - System.nanoTime());
                }
            } catch (InterruptedException interrupted) {
                Thread.currentThread().interrupt();
            }
            return unsettled == 0;
        }
    }

    private void schedule() {
        long pause = pauseMs;
        pauseMs = Math.min(2 * pause, LONGEST_PAUSE_MS);
        POLLING.schedule(this::poll, pause, TimeUnit.MILLISECONDS);
    }

    private void poll() {
        try {
            Accede accede = Accede.orDefault(client);
            Answer answer = accede.ask(xid, PATIENCE);
            hasWarned = false;
            silentSince = System.nanoTime();
            if (answer.outcome() != Outcome.ACTIVE && !answer.isHidden()) {
                List<Hook> taken = take();
                releaseLateWork(accede, answer);
                RUNNERS.execute(() -> run(accede, taken, answer));
                return;
            }
        } catch (Coordinator.UnknownXid error) {
            drop(error.getMessage());
            return;
        } catch (IOException | RuntimeException error) {
            if (giveUpLateWork(error)) {
                return;
            }
            if (!hasWarned) {
                LOG.log(Level.WARNING, "hooks or tasks are waiting for transaction {0}, but its outcome cannot be"
                        + " read; check ACCEDE_COORDINATOR in this service: {1}", xid, error.getMessage());
            }
            hasWarned = true;
        }
        if (System.nanoTime() - giveUpAt > 0) {
            drop("its outcome is still unknown");
        } else {
            schedule();
        }
    }

    /** Not among the hooks' threads, because a hook may be waiting for late work. */
    private void releaseLateWork(Accede accede, Answer answer) {
        Runnable release = () -> lateWork.forEach(late -> late.decide(answer.outcome()));
        if (lateWork.isEmpty() || answer.outcome() == Outcome.COMMITTED || answer.isUndone()) {
            release.run();
            return;
        }
        daemon(() -> {
            accede.awaitUndo(xid, answer);
            release.run();
        }, "accede-undo").start();
    }

    /** Ends the waits that a failed question has made hopeless. Returns whether that has ended this poller too. */
    private boolean giveUpLateWork(Exception error) {
        synchronized (WAITING) {
            // During an outage each question takes seconds, so the others cannot wait for their own turn.
            for (OutcomePoller poller : WAITING.values()) {
                boolean isSilent = System.nanoTime() - poller.silentSince > LATE_WORK_PATIENCE.toNanos();
                if (error instanceof Coordinator.Refused ? poller == this : isSilent && poller.client == client) {
                    poller.lateWork.forEach(late -> late.giveUp(error.getMessage()));
                    poller.lateWork.clear();
                }
            }
            boolean isUnneeded = hooks.isEmpty() && lateWork.isEmpty();
            if (isUnneeded) {
                drop(error.getMessage());
            }
            return isUnneeded;
        }
    }

    private void run(Accede accede, List<Hook> taken, Answer answer) {
        try {
            if (taken.stream().anyMatch(hook -> hook.awaited() == Outcome.ROLLED_BACK)) {
                accede.awaitUndo(xid, answer);
            }
            Hook.settle(xid, taken, answer.outcome());
        } finally {
            countSettled();
        }
    }

    private void drop(String why) {
        List<Hook> taken = take();
        lateWork.forEach(late -> late.giveUp(why));
        if (!taken.isEmpty()) {
            LOG.log(Level.ERROR, "dropped {0} hooks of transaction {1}: {2}", taken.size(), xid, why);
        }
        Hook.drop(taken);
        countSettled();
    }

    private List<Hook> take() {
        synchronized (WAITING) {
            return WAITING.remove(xid).hooks;
        }
    }

    private static void countSettled() {
        synchronized (WAITING) {
            unsettled--;
            WAITING.notifyAll();
        }
    }
}
