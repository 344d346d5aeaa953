package accede;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.time.Duration;

/**
 * Rolls the transaction back if a called request fails after it has written. That cannot be left to the caller, whose
 * transport may hide the failure by repeating the request, and with it the writes.
 */
final class RequestFailure {
    private static final System.Logger LOG = System.getLogger(RequestFailure.class.getName());
    private static final Duration TIMEOUT = Duration.ofSeconds(3);

    private final Scope scope;
    private final String request;
    private final boolean isSafeMethod;
    /** Null until the coordinator has been asked. */
    private volatile Boolean isRolledBack;
    private volatile boolean isExcused;
    /** The class of an exception of the handler, or null. Its message may not be meant for callers. */
    private volatile String exception;

    RequestFailure(Scope scope, String request, boolean isSafeMethod) {
        this.scope = scope;
        this.request = request;
        this.isSafeMethod = isSafeMethod;
    }

    void noteException(Throwable error) {
        exception = error.getClass().getName();
    }

    /** Makes the finished scope rollback-only if this HTTP status, which is no error, hides a failure. */
    void checkSuccess(int status) {
        if (exception != null) {
            String failure = "threw " + exception + ", which an exception handler turned into " + status;
            // Even without a write, because the caller would take a refusal for a success and commit its own part.
            scope.rollBackOnly(request + " " + failure + "; respond with an error status, or catch a harmless"
                    + " exception in the controller");
            report(failure);
        } else if (Headers.isFinalRedirect(status) && !isSafeMethod && !scope.hasWritten()) {
            scope.failLate(request + " was redirected with " + status + " before it did anything, as to a login page;"
                    + " authenticate the call, use the final URL, or respond with 2xx");
        }
    }

    /** A caller may stop reading a stream. Unless the request had failed before, what follows is no failure. */
    void noteStreamLeft() {
        if (scope.rollBackReason() == null) {
            isExcused = true;
        }
    }

    /**
     * Takes a failure of the finished scope, such as "responded with 503". Returns whether the caller may see it.
     * Otherwise the response must be replaced by one that transports do not retry.
     */
    boolean report(String failure) {
        if (isExcused || scope.mayBeRepeated() || !scope.hasWritten()) {
            return true;
        }
        String event = request + " wrote, and then " + failure;
        String reason = scope.isMarked() ? event : event + "; if that is safe to repeat, call XidContext.safeToRepeat";
        scope.rollBackOnly(reason);
        if (isRolledBack == null) {
            isRolledBack = rollBack(reason);
        }
        return isRolledBack;
    }

    private boolean rollBack(String reason) {
        String obstacle = "it has already committed";
        try {
            Answer answer = Accede.orDefault(scope.client).coordinator()
                    .callOnce(Rpc.ROLL_BACK, Accede.rollBackRequest(scope.xid, reason), TIMEOUT);
            if (answer.outcome() == Outcome.ROLLED_BACK) {
                return true;
            }
        } catch (IOException | IllegalArgumentException error) {
            obstacle = error.getMessage() + "; check ACCEDE_COORDINATOR and the credentials of this service";
        }
        LOG.log(Level.ERROR, "{0}, but transaction {1} could not be rolled back, so the response becomes 424 or ABORTED"
                + " unless it has left: {2}", reason, scope.xid, obstacle);
        return false;
    }
}
