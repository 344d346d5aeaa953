package accede;

import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;

/** One call of {@link Accede#runSaga}. */
final class Saga {
    private final Accede client;
    private final String name;
    private final Duration timeout;
    private final List<Step> steps;

    Saga(Accede client, String name, Duration timeout, List<Step> steps) {
        this.client = client;
        this.name = name;
        this.timeout = timeout;
        this.steps = steps;
    }

    Results run() {
        Scope scope = XidContext.ownScope();
        scope.late.ask();
        String subject = "the saga \"" + name + "\"";
        if (scope.isJoinable()) {
            return scope.runRequired(subject, () -> join(scope));
        }
        scope.late.prepareToBegin(subject);
        EnclosingWrites.refuse(subject, System.nanoTime(), OrmSessions.all());
        return own();
    }

    private Results own() {
        List<Object> plan = plan();
        Xid xid = client.begin(name, timeout);
        Effects.note(xid);
        Answer answer;
        try {
            answer = start(xid, plan, true, timeout);
        } catch (Coordinator.Refused refusal) {
            // Only the rollback proves that no earlier attempt, whose answer was lost, has started the saga.
            if (client.tryRollBack(xid, refusal.getMessage()).filter(end -> end.outcome() == Outcome.ROLLED_BACK)
                    .isPresent()) {
                throw refused(refusal);
            }
            throw new OutcomeUnknownException(xid, refusal);
        } catch (IOException error) {
            throw new OutcomeUnknownException(xid, error);
        }
        client.awaitUndo(xid, answer);
        return results(xid, answer);
    }

    private Results join(Scope scope) {
        try {
            return results(scope.xid, start(scope.xid, plan(), false, scope.timeLeft().orElse(timeout)));
        } catch (Coordinator.Refused refusal) {
            throw refused(refusal);
        } catch (IOException error) {
            throw new ActionException("the saga \"" + name + "\" was not seen to end, so transaction " + scope.xid
                    + " rolls back: " + error.getMessage(), error);
        }
    }

    private List<Object> plan() {
        var names = new ArrayList<String>();
        var plan = new ArrayList<>();
        for (Step step : steps) {
            plan.add(step.plan(names, client));
            names.add(step.name());
        }
        return plan;
    }

    private Answer start(Xid xid, List<Object> plan, boolean commits, Duration wait) throws IOException {
        var request = Map.of("xid", xid.decimal(), "request", Coordinator.newRequestId(), "steps", plan,
                "commit_when_done", commits);
        return client.await(Rpc.START_SAGA, wait, waited -> request);
    }

    private ActionException refused(IOException refusal) {
        return new ActionException("the saga \"" + name + "\" was refused: " + refusal.getMessage(), refusal);
    }

    private Results results(Xid xid, Answer answer) {
        if (answer.outcome() == Outcome.ROLLED_BACK) {
            throw answer.asException(xid);
        }
        var results = new HashMap<String, String>();
        for (Answer step : answer.list("results")) {
            results.put(step.text("step"), step.text("result").isEmpty() ? "null" : step.decoded("result"));
        }
        return new Results(results, client);
    }
}
