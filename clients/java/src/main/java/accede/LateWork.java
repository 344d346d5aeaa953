package accede;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CancellationException;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.stream.Stream;

/**
 * The tasks that still have a scope after it is over. They wait for its transaction's decision. After a commit they
 * run as in {@link Scope#LOCAL}, and otherwise the scope stays closed.
 *
 * <p>The tasks of a borrowed scope only ask for the decision, because whoever decides may be waiting for them.
 */
final class LateWork {
    private static final System.Logger LOG = System.getLogger(XidContext.class.getName());
    private static final Duration PATIENCE = Duration.ofSeconds(2);
    private static final long LONG_WAIT_SECONDS = 5;
    private static final AtomicBoolean HAS_WARNED_OF_WAIT = new AtomicBoolean();
    /** See {@link #swapExempt}. */
    private static final ThreadLocal<Scope> EXEMPT = new ThreadLocal<>();

    private final Scope scope;
    /** Completes with why the tasks may not write, or with null after a commit. */
    private final CompletableFuture<String> verdict = new CompletableFuture<>();
    private final AtomicBoolean isWatched = new AtomicBoolean();
    private final AtomicBoolean hasWarnedOfRefusal = new AtomicBoolean();
    /** Why the tasks of a borrowed scope have stopped asking, or null. */
    private volatile Exception failedQuestion;

    LateWork(Scope scope) {
        this.scope = scope;
    }

    void decide(Outcome outcome) {
        verdict.complete(outcome == Outcome.COMMITTED ? null : "that transaction rolled back");
    }

    void giveUp(String why) {
        verdict.complete("its outcome cannot be learned: " + why);
    }

    boolean hasVerdict() {
        return verdict.isDone();
    }

    /**
     * Makes this thread remain part of a scope, so that it neither waits nor becomes ordinary. Returns the previous
     * such scope or null, which the caller must restore.
     */
    static Scope swapExempt(Scope next) {
        Scope previous = EXEMPT.get();
        EXEMPT.set(next);
        return previous;
    }

    private boolean isLate() {
        return (scope.isOver() || scope.detached.isTooLate()) && EXEMPT.get() != scope;
    }

    /** Returns the scope in which this thread acts, by what is known now. */
    Scope effectiveScope() {
        return hasVerdict() && verdict.join() == null && isLate() ? Scope.LOCAL : scope;
    }

    /** Whether {@link #await} would block. */
    boolean mustWait() {
        return !watch().isDone() && !isOnEventLoop();
    }

    /** Returns a future that completes when this thread's wait would end. Its stages stay off the poller. */
    CompletableFuture<Void> whenReady() {
        return watch().isDone() ? CompletableFuture.completedFuture(null)
                : verdict.thenRunAsync(() -> { }, OwnThreads.likeCurrent());
    }

    /** Waits for the decision if this thread must, and returns the scope in which it then acts. */
    Scope await() {
        try {
            if (mustWait()) {
                verdict.get();
            }
        } catch (InterruptedException interrupted) {
            Thread.currentThread().interrupt();
            throw new CancellationException("the thread was interrupted while it waited for transaction " + scope.xid);
        } catch (ExecutionException impossible) {
            throw new IllegalStateException(impossible);
        }
        return effectiveScope();
    }

    private CompletableFuture<?> watch() {
        if (!isLate() || scope.isBorrowed) {
            return CompletableFuture.completedFuture(null);
        }
        if (startPolling()) {
            CompletableFuture.delayedExecutor(LONG_WAIT_SECONDS, TimeUnit.SECONDS, Runnable::run)
                    .execute(this::warnOfLongWait);
        }
        return verdict;
    }

    private boolean startPolling() {
        boolean starts = !hasVerdict() && !isWatched.getAndSet(true);
        if (starts) {
            OutcomePoller.watch(scope, this);
        }
        return starts;
    }

    /** Asks for the decision as soon as the scope ends, instead of when a task first needs it. */
    void learnEarly() {
        if (scope.xid != null && !scope.isBorrowed && scope.isCalled() && !scope.whenEnded(this::startPolling)) {
            startPolling();
        }
    }

    private void warnOfLongWait() {
        if (!hasVerdict() && !HAS_WARNED_OF_WAIT.getAndSet(true)) {
            LOG.log(Level.WARNING, "a task has waited {0} s for the decision of transaction {1}, so that transaction"
                    + " must not wait for the task; use XidContext.local for work that it awaits",
                    LONG_WAIT_SECONDS, scope.xid);
        }
    }

    /** Recognizes Netty's and Reactor's threads by name, because a service may lack their jars or have shaded them. */
    static boolean isOnEventLoop() {
        Class<?> type = Thread.currentThread().getClass();
        return type.getName().endsWith("io.netty.util.concurrent.FastThreadLocalThread")
                || Stream.of(type.getInterfaces()).map(Class::getName)
                        .anyMatch("reactor.core.scheduler.NonBlocking"::equals);
    }

    /** Asks once for the decision, if this thread has outlived a borrowed scope. */
    void ask() {
        if (!scope.isBorrowed || !isLate() || hasVerdict() || failedQuestion != null || isOnEventLoop()) {
            return;
        }
        try {
            Outcome outcome = Accede.orDefault(scope.client).coordinator()
                    .callOnce(Rpc.GET_OUTCOME, Map.of("xid", scope.xid.decimal()), PATIENCE).outcome();
            if (outcome != Outcome.ACTIVE) {
                decide(outcome);
            }
        } catch (IOException | IllegalArgumentException error) {
            failedQuestion = error;
        }
    }

    /** Whether this is a borrowed scope whose decision is unknown. */
    private boolean isUndecidedAndBorrowed() {
        return scope.isBorrowed && !hasVerdict();
    }

    /** Precedes a new transaction. One that survived the rollback of a borrowed scope would surprise its caller. */
    void prepareToBegin(String subject) {
        await();
        if (isUndecidedAndBorrowed() && !(failedQuestion instanceof Coordinator.UnknownXid)) {
            String reason = subject + " began in a task that outlived XidContext.with; wait for the task inside that"
                    + " call";
            scope.rollBackOnly(reason);
            throw RolledBackException.requested(scope.xid, reason, false);
        }
    }

    /** Returns why the closed scope refuses an attempt, such as "write". Nobody may be there to see a task's error. */
    String reportRefusal(String attempt) {
        if (!scope.isOver()) {
            return "its response has been released; use afterCommit";
        }
        String why = verdict.getNow(null);
        if (isUndecidedAndBorrowed()) {
            why = "XidContext.with had returned; wait for the task inside that call";
        } else if (why == null) {
            why = "it began before the decision, and could not wait for that in an open local transaction, a"
                    + " listener or an event loop; use afterCommit";
        }
        if (!hasWarnedOfRefusal.getAndSet(true)) {
            LOG.log(Level.WARNING, "a task that outlived transaction {0} tried to {1}, which was refused because {2}",
                    scope.xid, attempt, why);
        }
        return why;
    }
}
