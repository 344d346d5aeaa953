package accede;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;

/**
 * The coordinator's permission to run a request that has a call id. A transport or a gateway may send one call several
 * times. Only one attempt has the permit, and passes it on only if it has left nothing in the transaction.
 *
 * <p>Most requests with a safe method only read, so such a request asks only once it has written.
 */
final class CallPermit {
    private static final System.Logger LOG = System.getLogger(CallPermit.class.getName());
    /** How long the coordinator may wait for an earlier attempt's release. */
    private static final Duration LONGEST_WAIT = Duration.ofSeconds(3);
    private static final Duration RELEASE_TIMEOUT = Duration.ofSeconds(1);
    /** A release that is dropped only makes a repeat of its call roll back. */
    private static final Executor RELEASES = new ThreadPoolExecutor(4, 4, 0, TimeUnit.SECONDS,
            new LinkedBlockingQueue<>(1_000), task -> OutcomePoller.daemon(task, "accede-release"),
            new ThreadPoolExecutor.DiscardOldestPolicy());

    private final Scope scope;
    private final String target;
    private final boolean isSafeMethod;
    /** Null until a request with a safe method has begun to ask. */
    private CompletableFuture<Boolean> lateAnswer;
    /** The request that was granted, until it is released. */
    private final AtomicReference<Map<String, String>> granted = new AtomicReference<>();

    /** The target is the method and the path, so that a redirect is no repeat. */
    CallPermit(Scope scope, String target, boolean isSafeMethod) {
        this.scope = scope;
        this.target = target;
        this.isSafeMethod = isSafeMethod;
    }

    /** Returns whether the handler may run, which can take seconds. Otherwise the scope is rollback-only. */
    boolean mayRun() {
        if (scope.callId != null && isSafeMethod) {
            scope.onWrite(this::askLate);
        }
        return scope.callId == null || isSafeMethod || take();
    }

    /** Returns whether the response of the finished scope may leave, which can take seconds too. */
    boolean mayRespond() {
        if (scope.callId == null || !isSafeMethod) {
            return true;
        }
        CompletableFuture<Boolean> answer = scope.hasWritten() ? askLate() : null;
        return answer == null || answer.join();
    }

    /** Asks in the background, so that a repeat is caught while this attempt runs. Returns null if it need not ask. */
    private synchronized CompletableFuture<Boolean> askLate() {
        if (lateAnswer == null && !scope.isSafeToRepeat()) {
            lateAnswer = CompletableFuture.supplyAsync(this::take, OwnThreads.likeCurrent());
        }
        return lateAnswer;
    }

    private boolean take() {
        var request = Map.of("xid", scope.xid.decimal(), "call", scope.callId, "target", target,
                "attempt", Long.toUnsignedString(Coordinator.RANDOM.nextLong()));
        String refusal;
        try {
            Answer answer = Accede.orDefault(scope.client).await(Rpc.START_CALL, LONGEST_WAIT, waited -> request);
            if (answer.is("granted")) {
                granted.set(request);
                return true;
            }
            refusal = answer.text("reason");
        } catch (IOException | IllegalArgumentException error) {
            refusal = "cannot ask whether " + target + " repeats an earlier call: " + error.getMessage()
                    + "; check ACCEDE_COORDINATOR and the credentials of this service";
        }
        LOG.log(Level.WARNING, "a request in transaction {0} was refused: {1}", scope.xid, refusal);
        // An earlier attempt may have written, so the response must not say that the call has not.
        scope.noteWrite();
        scope.rollBackOnly(refusal);
        return false;
    }

    /** Lets a repeat of the call run, if that is harmless. Call it only when none of the handler's code is running. */
    void release() {
        Map<String, String> request = scope.isHarmlessToRepeat() ? granted.getAndSet(null) : null;
        if (request != null) {
            RELEASES.execute(() -> {
                try {
                    Accede.orDefault(scope.client).coordinator().callOnce(Rpc.RELEASE_CALL, request, RELEASE_TIMEOUT);
                } catch (IOException error) {
                    LOG.log(Level.DEBUG, "cannot release a call of transaction " + scope.xid, error);
                }
            });
        }
    }
}
