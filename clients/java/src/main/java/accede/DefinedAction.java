package accede;

import java.lang.reflect.Type;
import java.time.Duration;
import java.util.function.Supplier;

/**
 * An action that transactions can call. Its handlers run as in {@link XidContext#local(Work)}.
 *
 * @param <I> the input
 * @param <R> the result
 * @param <E> the checked exception of its run
 */
public final class DefinedAction<I, R, E extends Exception> {
    /**
     * Has the effect.
     *
     * @param <I> the input
     * @param <R> the result
     * @param <E> the checked exception
     */
    @FunctionalInterface
    public interface Run<I, R, E extends Exception> {
        /** Runs in the caller's thread, or for a saga step in that of a callback. */
        R run(Call call, I input) throws E;
    }

    /**
     * Confirms or cancels the effect.
     *
     * @param <I> the input
     */
    @FunctionalInterface
    public interface Handler<I> {
        /** Runs in any instance of the service, at least once, and again until it returns. */
        void handle(Call call, I input) throws Exception;
    }

    final Actions actions;
    final Duration timeout;
    private final String name;
    private final Type inputType;
    private final Type resultType;
    private final Run<I, R, E> run;
    private final Handler<I> confirm;
    private final Handler<I> cancel;

    private DefinedAction(Builder<I, R> builder, Run<I, R, E> run) {
        actions = builder.actions;
        resultType = builder.resultType;
        timeout = builder.timeout;
        name = builder.name;
        inputType = builder.inputType;
        confirm = builder.confirm;
        cancel = builder.cancel;
        this.run = run;
    }

    /** Returns the action's name. */
    public String name() {
        return name;
    }

    /**
     * Registers a call with the coordinator, and runs it. Any failure makes the transaction roll back, even if the
     * caller catches it.
     *
     * @throws IllegalStateException outside a transaction
     * @throws ActionException if the coordinator refuses or cannot be told, if the transaction has rolled back, or if
     *     the input or the result is too large or does not survive JSON
     */
    public R call(I input) throws E {
        return new ActionRun<>(this).call(input);
    }

    /**
     * Returns a step for {@link Accede#runSaga}.
     *
     * @throws ActionException if the action has a confirm, or the input is too large or does not survive JSON
     */
    public Step step(I input) {
        if (confirms()) {
            throw new ActionException(cannotBeStep(), null);
        }
        Payload<I> payload = encodeInput(input);
        return Step.encoded(actions.endpoint().url(), name, client -> payload);
    }

    String cannotBeStep() {
        return "the action \"" + name + "\" has a confirm, which a saga never calls; call it in a transaction instead";
    }

    boolean confirms() {
        return confirm != null;
    }

    Payload<I> encodeInput(I input) {
        return encode("input", name, () -> Payload.of(input, inputType, Payload.MAX_BYTES, actions.client));
    }

    Payload<R> encodeResult(R result) {
        return encode("result", name,
                () -> Payload.of(result, resultType, Payload.MAX_ACTION_RESULT_BYTES, actions.client));
    }

    static <T> Payload<T> encode(String what, String name, Supplier<Payload<T>> payload) {
        try {
            return payload.get();
        } catch (IllegalArgumentException error) {
            throw new ActionException("the " + what + " of the action \"" + name + "\" " + error.getMessage(), error);
        }
    }

    R run(Call call, I input) throws E {
        return XidContext.local(() -> run.run(call, input));
    }

    /** Runs the call's handler. Returns the JSON of a run's result, and otherwise null. */
    String handle(Call call, String json) throws Exception {
        I input = Payload.read(json, inputType, actions.client);
        if (call.phase == Call.Phase.RUN) {
            // A saga's step arrives outside the transaction that waits for it.
            Scope undecided = Scope.borrowing(call.xid(), null);
            return encodeResult(XidContext.in(undecided, () -> run(call, input))).json();
        }
        XidContext.local(() -> (call.phase == Call.Phase.CONFIRM ? confirm : cancel).handle(call, input));
        return null;
    }

    /**
     * The parts of an action. {@link #run} completes it.
     *
     * @param <I> the input
     * @param <R> the result
     */
    public static final class Builder<I, R> {
        private final Actions actions;
        private final String name;
        private final Type inputType;
        private final Type resultType;
        private Duration timeout = Duration.ofSeconds(30);
        private Handler<I> confirm;
        private Handler<I> cancel;

        Builder(Actions actions, String name, Type inputType, Type resultType) {
            this.actions = actions;
            this.name = name;
            this.inputType = inputType;
            this.resultType = resultType;
        }

        /** Sets how long a cancel waits for a run that has not ended; 30 seconds. It does not interrupt the run. */
        public Builder<I, R> timeout(Duration longest) {
            timeout = Durations.check("timeout", longest);
            return this;
        }

        /** Sets what runs after a commit. It is optional. */
        public Builder<I, R> confirm(Handler<I> handler) {
            confirm = handler;
            return this;
        }

        /** Sets what runs after a rollback, also for a run that has failed or never began. */
        public Builder<I, R> cancel(Handler<I> handler) {
            cancel = handler;
            return this;
        }

        /**
         * Sets what a call runs, and defines the action.
         *
         * @throws IllegalStateException if it has no cancel, or its name is taken
         */
        public <E extends Exception> DefinedAction<I, R, E> run(Run<I, R, E> handler) {
            if (cancel == null) {
                throw new IllegalStateException("the action \"" + name + "\" has no cancel; add one before run, or"
                        + " publish a message for an effect that cannot be taken back");
            }
            var action = new DefinedAction<>(this, handler);
            actions.add(action);
            return action;
        }
    }
}
