package accede;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.util.Map;

/** One call of an action in its caller's thread: register it, run it, and report how it ended. */
final class ActionRun<I, R, E extends Exception> {
    private static final System.Logger LOG = System.getLogger(Actions.class.getName());

    private final DefinedAction<I, R, E> action;
    private final Accede client;
    private final String subject;
    private final Scope scope = XidContext.ownScope();
    /** No later than the moment from which the coordinator counts the action's timeout. */
    private final long beganAt = System.nanoTime();
    private Payload<I> input;
    private Call.Branch branch;

    ActionRun(DefinedAction<I, R, E> action) {
        this.action = action;
        client = action.actions.client;
        subject = "the action \"" + action.name() + "\"";
    }

    R call(I value) throws E {
        return scope.runRequired(subject, () -> {
            input = action.encodeInput(value);
            branch = add();
            R result;
            Payload<R> payload;
            try {
                result = action.run(newCall(Call.Phase.RUN, null), input.copy());
                payload = action.encodeResult(result);
            } catch (Throwable failure) {
                reportFailure();
                throw failure;
            }
            reportSuccess(payload);
            return result;
        });
    }

    private Call.Branch add() {
        Actions.Endpoint endpoint = action.actions.endpoint();
        String url = endpoint.url() + "/" + action.name();
        var request = Map.of("xid", scope.xid.decimal(), "request", Coordinator.newRequestId(), "name", action.name(),
                "url", url, "input", input.base64(), "confirms", action.confirms(),
                "timeout_ms", action.timeout.toMillis(), "signature", endpoint.verifier().sign("action.0." + url));
        try {
            return new Call.Branch(action, scope.xid, Integer.parseInt(client.call(Rpc.ADD, request).text("branch")));
        } catch (IOException error) {
            throw new ActionException(subject + " did not run: " + error.getMessage(), error);
        }
    }

    private Call newCall(Call.Phase phase, String result) {
        return new Call(branch, phase, result, new Results(Map.of(), client));
    }

    private void reportFailure() {
        try {
            end("failed", true, null);
        } catch (IOException error) {
            LOG.log(Level.WARNING, "cannot report that {0} failed in transaction {1}, so its cancel waits for its"
                    + " timeout: {2}", subject, scope.xid, error.getMessage());
        }
    }

    private void reportSuccess(Payload<R> result) {
        Answer answer;
        try {
            answer = end("result", result.base64(), result.json());
        } catch (IOException error) {
            throw new ActionException(subject + " ran, but that could not be reported, so transaction " + scope.xid
                    + " rolls back and cancels it: " + error.getMessage(), error);
        }
        if (answer.is("rolled_back")) {
            throw new ActionException("transaction " + scope.xid + " was rolled back while " + subject
                    + " ran, which is therefore cancelled; run `accede tx why " + scope.xid + "`", null);
        }
    }

    private Answer end(String field, Object value, String result) throws IOException {
        try {
            Answer answer =
                    client.call(Rpc.END, Map.of("xid", scope.xid.decimal(), "branch", branch.number(), field, value));
            if (answer.is("cancel_again")) {
                cancelAgain(result);
            }
            return answer;
        } catch (IOException error) {
            // Nobody can say whether a cancel has overtaken the run. Another one is safe only if no commit can follow.
            boolean isLate = System.nanoTime() - beganAt >= action.timeout.toNanos();
            boolean cannotCommit = result == null || error instanceof Coordinator.UnknownXid
                    || Transaction.scopeOf(scope.xid) == scope;
            if (isLate && cannotCommit) {
                cancelAgain(result);
            } else if (isLate) {
                LOG.log(Level.ERROR, "{0} outlasted its timeout in transaction {1}, and its cancel may have come too"
                        + " early; check its effect", subject, scope.xid);
            }
            throw error;
        }
    }

    private void cancelAgain(String result) {
        cleanUp(subject + " outlasted its timeout in transaction " + scope.xid + ", and cancelling it again failed;"
                + " undo its effect by hand", () -> action.handle(newCall(Call.Phase.CANCEL, result), input.json()));
    }

    /** Runs a second cancel. Nobody retries that, so its failure is logged with the complaint. */
    static void cleanUp(String complaint, Action<Exception> cancel) {
        // An interrupt that ended the run must not end its cancel too.
        boolean wasInterrupted = Thread.interrupted();
        try {
            cancel.run();
        } catch (Throwable failure) {
            wasInterrupted |= failure instanceof InterruptedException;
            LOG.log(Level.ERROR, complaint, failure);
        } finally {
            if (wasInterrupted) {
                Thread.currentThread().interrupt();
            }
        }
    }
}
