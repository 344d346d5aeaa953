package accede;

import java.io.IOException;
import java.lang.System.Logger.Level;
import java.nio.file.Path;
import java.security.GeneralSecurityException;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CancellationException;
import java.util.function.Function;
import java.util.function.Supplier;

/** Begins and ends global transactions. It is thread-safe; create one and share it. */
public final class Accede {
    private static final System.Logger LOG = System.getLogger(Accede.class.getName());
    private static final Duration DEFAULT_TIMEOUT = Duration.ofMinutes(1);
    /** For every call but a commit. Short, because a transaction rolls back at its timeout anyway. */
    private static final Duration PATIENCE = Duration.ofSeconds(5);
    /** The coordinator keeps no more bytes than this. */
    private static final int MAX_REASON_LENGTH = 512;
    private static final long FIRST_UNDO_PAUSE_MS = 2;
    private static final long LONGEST_UNDO_PAUSE_MS = 200;

    /** Created when a called service first needs a coordinator, because some never do. */
    private static Accede fromEnvironment;

    private final Supplier<Coordinator> coordinator;
    private final Duration commitTimeout;
    private final Duration undoWait;
    private final Supplier<Codec> codec;
    private final int retries;

    private Accede(Supplier<Coordinator> coordinator, Duration commitTimeout, Duration undoWait, Supplier<Codec> codec,
            int retries) {
        this.coordinator = coordinator;
        this.codec = codec;
        this.commitTimeout = commitTimeout;
        this.undoWait = undoWait;
        this.retries = retries;
    }

    static synchronized Accede orDefault(Accede client) {
        if (client == null && fromEnvironment == null) {
            fromEnvironment = fromEnvironment();
        }
        return client != null ? client : fromEnvironment;
    }

    /** Returns a client with the settings in the environment. */
    public static Accede fromEnvironment() {
        return builder().build();
    }

    /** Returns a builder that starts with the settings in the environment. */
    public static Builder builder() {
        return new Builder();
    }

    /**
     * Returns a client that shares this one's connections, and runs a transaction's work up to this many more times
     * after a conflict in this or a called service has rolled it back. Each run is a new transaction with its own
     * timeout. Whatever the work does outside the transaction is repeated too.
     *
     * <p>It does not apply to a joined transaction, after an unconfirmed rollback or commit, while a local
     * transaction that the work has used is still open, or unless the undo ends within {@link Builder#undoWait}.
     *
     * @throws IllegalArgumentException if the number is negative
     */
    public Accede withRetries(int count) {
        if (count < 0) {
            throw new IllegalArgumentException("the number of retries is " + count + "; use 0 for none");
        }
        return new Accede(coordinator, commitTimeout, undoWait, codec, count);
    }

    /** Runs the action in a transaction with a timeout of one minute. */
    public <E extends Exception> void transaction(String name, Action<E> action) throws E {
        transaction(name, DEFAULT_TIMEOUT, action);
    }

    /** Runs the action in a transaction. */
    public <E extends Exception> void transaction(String name, Duration timeout, Action<E> action) throws E {
        transaction(name, timeout, action.asWork());
    }

    /** Runs the work in a transaction with a timeout of one minute. */
    public <T, E extends Exception> T transaction(String name, Work<T, E> work) throws E {
        return transaction(name, DEFAULT_TIMEOUT, work);
    }

    /**
     * Runs the work in a global transaction, and returns its value if that committed. Whatever the work throws rolls
     * the transaction back and reaches the caller unchanged. If the thread is already in a transaction, the work joins
     * it, and whoever began that transaction ends it. A failure of the work then makes it roll back, even if the caller
     * catches it.
     *
     * @param timeout how long the transaction may stay undecided before the coordinator rolls it back
     * @throws BeginException if the work did not run
     * @throws RolledBackException if the work returned, but the transaction rolled back, for example because it was
     *     rollback-only or a local transaction with writes was still open
     * @throws OutcomeUnknownException if the transaction may or may not have committed
     * @throws CancellationException if the thread is interrupted when the work returns, which rolls back
     */
    public <T, E extends Exception> T transaction(String name, Duration timeout, Work<T, E> work) throws E {
        Work<T, E> checked = ReturnedWork.checking(name, work);
        return run(name, timeout, transaction -> transaction.run(checked), checked);
    }

    /** Runs the action in a transaction with an idempotency key and a timeout of one minute. */
    public <E extends Exception> void transaction(String name, Key<Void> key, Action<E> action) throws E {
        transaction(name, DEFAULT_TIMEOUT, key, action);
    }

    /** Runs the action in a transaction with an idempotency key. */
    public <E extends Exception> void transaction(String name, Duration timeout, Key<Void> key, Action<E> action)
            throws E {
        transaction(name, timeout, key, action.asWork());
    }

    /** Runs the work in a transaction with an idempotency key and a timeout of one minute. */
    public <T, E extends Exception> T transaction(String name, Key<T> key, Work<T, E> work) throws E {
        return transaction(name, DEFAULT_TIMEOUT, key, work);
    }

    /**
     * Like {@link #transaction(String, Duration, Work)}, but returns the earlier result instead if a transaction with
     * this name and key has committed. A result that is too large or does not survive JSON rolls back.
     *
     * @throws InProgressException if another transaction with this key has not ended
     * @throws KeyReusedException if the key was used for a different request
     */
    public <T, E extends Exception> T transaction(String name, Duration timeout, Key<T> key, Work<T, E> work) throws E {
        if (key.text == null) {
            return transaction(name, timeout, work);
        }
        var keyed = new KeyedCall<>(name, key, ReturnedWork.checking(name, work), this);
        return run(name, timeout, keyed::own, keyed::join);
    }

    /** Returns a named lock, which its {@code run} or {@code call} takes. */
    public NamedLock lock(String name) {
        return new NamedLock(this, Objects.requireNonNull(name));
    }

    /** Runs a saga with a timeout of one minute. */
    public Results runSaga(String name, Step... steps) {
        return runSaga(name, DEFAULT_TIMEOUT, List.of(steps));
    }

    /**
     * Has the coordinator run the steps, and cancel them in reverse order if one fails. It goes on if this process
     * dies. Inside a transaction the saga joins that one, and its failure makes that one roll back.
     *
     * @throws ActionException if the plan was refused
     * @throws RolledBackException if a step failed, or the saga timed out
     * @throws OutcomeUnknownException if the saga may still be running, or have ended either way
     */
    public Results runSaga(String name, Duration timeout, List<Step> steps) {
        return new Saga(this, name, timeout, steps).run();
    }

    /** Runs and ends a transaction that has just begun. */
    private interface Owner<T, E extends Exception> {
        T run(Transaction begun) throws E;
    }

    private <T, E extends Exception> T run(String name, Duration timeout, Owner<T, E> owner, Work<T, E> joined)
            throws E {
        var rerun = new Rerun(retries);
        while (true) {
            try {
                return TransactionObservers.around(() -> beginOrJoin(name, timeout, owner, joined, rerun));
            } catch (Exception failure) {
                if (!rerun.awaitAfter(failure)) {
                    throw failure;
                }
            }
        }
    }

    private <T, E extends Exception> T beginOrJoin(String name, Duration timeout, Owner<T, E> owner, Work<T, E> joined,
            Rerun rerun) throws E {
        Scope outer = XidContext.ownScope();
        outer.late.ask();
        var running = new InnerTransaction(name);
        // A new transaction in a released stream would survive the rollback of the stream's caller.
        if (!outer.track(running) && !outer.isServingTransaction()) {
            outer.late.prepareToBegin("the transaction \"" + name + "\"");
            long start = System.nanoTime();
            Xid xid = begin(name, timeout);
            var scope = Scope.of(xid, timeout.minusNanos(System.nanoTime() - start), this);
            return owner.run(rerun.follow(new Transaction(scope)));
        }
        // The second half of a joined transaction must not become ordinary work after a commit.
        Scope outerExempt = LateWork.swapExempt(outer);
        try {
            return joined.run();
        } catch (Throwable failure) {
            XidContext.rollBackOnly(outer,
                    "the inner transaction \"" + name + "\" failed: " + Transaction.describe(failure));
            throw failure;
        } finally {
            LateWork.swapExempt(outerExempt);
            outer.untrack(running);
        }
    }

    Xid begin(String name, Duration timeout) {
        HeldLock lock = HeldLock.current();
        try {
            String timeoutMs = Long.toString(Durations.check("timeout", timeout).toMillis());
            if (lock != null) {
                // The coordinator would let the work run, and refuse only its commit.
                lock.requireHeld();
            }
            // A retry may begin a second transaction. The first one then stays empty and times out.
            Answer begun = lock == null
                    ? call(Rpc.BEGIN, Map.of("name", name, "timeout_ms", timeoutMs, "require_proof", true))
                    : call(Rpc.BEGIN_UNDER_LOCK,
                            Map.of("name", name, "timeout_ms", timeoutMs, "require_proof", true, "lock", lock.id));
            Proofs.learnKey(begun);
            return new Xid(Long.parseLong(begun.text("xid")));
        } catch (IOException | IllegalArgumentException | LockLostException error) {
            throw new BeginException(name, error);
        }
    }

    Coordinator coordinator() {
        return coordinator.get();
    }

    Codec codec() {
        return codec.get();
    }

    Answer call(Rpc rpc, Map<String, ?> request) throws IOException {
        return coordinator().call(rpc, request, PATIENCE);
    }

    /** Makes a call that the coordinator may hold back this long. */
    Answer await(Rpc rpc, Duration blocks, Function<Duration, Map<String, ?>> request) throws IOException {
        return coordinator().call(rpc, request, PATIENCE, blocks);
    }

    /**
     * Requests the commit of a transaction. It is safe to repeat. Use it to resolve an unknown outcome.
     *
     * @throws RolledBackException if the transaction rolled back
     * @throws OutcomeUnknownException if the transaction may or may not have committed
     */
    public void commit(Xid xid) {
        Answer answer = requestCommit(xid, null);
        if (answer.outcome() == Outcome.ROLLED_BACK) {
            throw answer.asException(xid);
        }
    }

    /** The result is null unless the transaction has claimed an idempotency key. */
    Answer requestCommit(Xid xid, Payload<?> result) {
        try {
            return result == null ? coordinator().call(Rpc.COMMIT, Map.of("xid", xid.decimal()), commitTimeout)
                    : coordinator().call(Rpc.COMMIT_WITH_RESULT,
                            Map.of("xid", xid.decimal(), "result", result.base64()), commitTimeout);
        } catch (IOException error) {
            throw new OutcomeUnknownException(xid, error);
        }
    }

    /**
     * Returns what has been decided about a transaction.
     *
     * @throws OutcomeUnknownException if the coordinator cannot be reached, or does not know the transaction
     */
    public Outcome outcome(Xid xid) {
        try {
            return ask(xid, PATIENCE).outcome();
        } catch (IOException error) {
            throw new OutcomeUnknownException(xid, error);
        }
    }

    /**
     * Checks that the coordinator answers and accepts this client's credentials. It tries each address for a second.
     *
     * @throws IOException with the reason, if it does not
     */
    public void ping() throws IOException {
        try {
            coordinator().callOnce(Rpc.GET_OUTCOME, Map.of("xid", "1"), Duration.ofSeconds(1));
        } catch (Coordinator.UnknownXid answered) {
            // Only a coordinator that works can know that.
        }
    }

    Answer ask(Xid xid, Duration patience) throws IOException {
        return coordinator().call(Rpc.GET_OUTCOME, Map.of("xid", xid.decimal()), patience);
    }

    /** Requests the rollback of a transaction, without waiting for its undo. */
    public Outcome rollBack(Xid xid, String reason) {
        return rollBack(xid, reason, Duration.ZERO);
    }

    /**
     * Requests the rollback of a transaction, and returns its outcome, which is a commit if that came first.
     *
     * @param wait how long to wait until its rows are restored
     * @throws OutcomeUnknownException if the coordinator did not confirm a decision
     */
    public Outcome rollBack(Xid xid, String reason, Duration wait) {
        try {
            Answer answer = call(Rpc.ROLL_BACK, rollBackRequest(xid, reason));
            awaitUndo(xid, answer, wait);
            return answer.outcome();
        } catch (IOException error) {
            throw new OutcomeUnknownException(xid, error);
        }
    }

    static Map<String, String> rollBackRequest(Xid xid, String reason) {
        String line = reason.substring(0, Math.min(reason.length(), MAX_REASON_LENGTH))
                .replaceAll("[\\s\\p{Cc}]+", " ").strip();
        return Map.of("xid", xid.decimal(), "reason", line);
    }

    /** Only logs its failures, because the caller gets the exception of its own work. */
    Optional<Answer> tryRollBack(Xid xid, String reason) {
        try {
            Answer answer = call(Rpc.ROLL_BACK, rollBackRequest(xid, reason));
            if (answer.outcome() == Outcome.COMMITTED) {
                LOG.log(Level.ERROR, "cannot roll back transaction {0}, because another client committed it", xid);
            }
            return Optional.of(answer);
        } catch (IOException error) {
            LOG.log(Level.WARNING, "cannot confirm the rollback of transaction {0}; it rolls back at its timeout: {1}",
                    xid, error.getMessage());
            return Optional.empty();
        }
    }

    /** Returns whether the undo was seen to end. */
    boolean awaitUndo(Xid xid, Answer known) {
        return awaitUndo(xid, known, undoWait);
    }

    private boolean awaitUndo(Xid xid, Answer known, Duration wait) {
        if (known.outcome() != Outcome.ROLLED_BACK || wait.isZero()) {
            return known.isUndone();
        }
        long end = System.nanoTime() + wait.toNanos();
        Answer answer = known;
        try {
            for (long pause = FIRST_UNDO_PAUSE_MS; !answer.isUndone() && !answer.isStuck();
                    pause = Math.min(2 * pause, LONGEST_UNDO_PAUSE_MS)) {
                Duration left = Duration.ofNanos(end - System.nanoTime()).minusMillis(pause);
                if (Thread.currentThread().isInterrupted()) {
                    return false;
                }
                if (left.toMillis() <= 0) {
                    break;
                }
                Coordinator.pause(pause);
                answer = ask(xid, left);
            }
        } catch (IOException unreachable) {
            // Reported like any other undo that was not seen to end.
        }
        if (!answer.isUndone()) {
            LOG.log(Level.WARNING, "transaction {0} has rolled back, but its undo {1}; run `accede tx why {0}`",
                    xid, answer.isStuck() ? "is stuck" : "has not ended yet");
        }
        return answer.isUndone();
    }

    /**
     * Waits until this process has run the hooks of transactions that other processes decide, and returns whether
     * that happened in time. Call it before you close what those hooks use.
     */
    public static boolean awaitHooks(Duration timeout) {
        return OutcomePoller.awaitIdle(timeout);
    }

    /** The settings of a client. Each defaults to the environment variable that its method names. */
    public static final class Builder {
        private String addresses = variable("ACCEDE_COORDINATOR").orElse("http://127.0.0.1:7700");
        private Path ca = fileVariable("ACCEDE_CLIENT_CA");
        private Path certificate = fileVariable("ACCEDE_CLIENT_CERTIFICATE");
        private Path key = fileVariable("ACCEDE_CLIENT_KEY");
        private String token = variable("ACCEDE_CLIENT_TOKEN").orElse(null);
        private Path tokenFile = fileVariable("ACCEDE_CLIENT_TOKEN_FILE");
        private Duration commitTimeout = Duration.ofSeconds(30);
        private Duration undoWait = Duration.ofSeconds(5);
        private Supplier<Codec> codec = Codecs::standard;
        private boolean hasOwnAddresses;

        private Builder() {
        }

        private static Optional<String> variable(String name) {
            return Optional.ofNullable(System.getenv(name)).filter(value -> !value.isEmpty());
        }

        private static Path fileVariable(String name) {
            return variable(name).map(Path::of).orElse(null);
        }

        /** Sets the coordinator's addresses, separated by commas ({@code ACCEDE_COORDINATOR}). */
        public Builder coordinator(String list) {
            addresses = list;
            hasOwnAddresses = true;
            return this;
        }

        /** Trusts the authorities in this PEM file instead of the JVM's ({@code ACCEDE_CLIENT_CA}). */
        public Builder ca(Path file) {
            ca = file;
            return this;
        }

        /** Authenticates with these PEM files ({@code ACCEDE_CLIENT_CERTIFICATE}, {@code ACCEDE_CLIENT_KEY}). */
        public Builder certificate(Path certificateFile, Path keyFile) {
            certificate = certificateFile;
            key = keyFile;
            return this;
        }

        /** Authenticates with a bearer token ({@code ACCEDE_CLIENT_TOKEN}). */
        public Builder token(String text) {
            token = text;
            tokenFile = null;
            return this;
        }

        /** Authenticates with the token in this file, read for each call ({@code ACCEDE_CLIENT_TOKEN_FILE}). */
        public Builder tokenFile(Path file) {
            tokenFile = file;
            return this;
        }

        /**
         * Sets how long a commit is retried before its outcome counts as unknown. The default of 30 seconds covers a
         * restart of the coordinator or a leader election.
         */
        public Builder commitTimeout(Duration timeout) {
            commitTimeout = timeout;
            return this;
        }

        /** Sets how long a transaction that rolls back waits until its rows are restored. Zero turns that off. */
        public Builder undoWait(Duration wait) {
            undoWait = wait;
            return this;
        }

        /** Sets how inputs and results become JSON. The default is a plain mapper of the class path's Jackson. */
        public Builder codec(Codec json) {
            return codec(() -> json);
        }

        /** Sets a codec that is not available yet. It is requested for each use, and null stands for the default. */
        public Builder codec(Supplier<Codec> json) {
            codec = () -> Objects.requireNonNullElseGet(json.get(), Codecs::standard);
            return this;
        }

        /**
         * Returns the client, which connects when it is first used.
         *
         * @throws IllegalArgumentException if a setting is invalid or a file cannot be read
         */
        public Accede build() {
            // Copied, so that the client does not see later changes to this builder.
            String text = token;
            Path file = tokenFile;
            try {
                Credentials.token(text, file);
                var members = Addresses.parse(addresses, text != null || file != null);
                var tls = Credentials.tls(ca, certificate, key);
                var coordinator = new Coordinator(members, () -> Credentials.token(text, file), tls);
                return new Accede(hasOwnAddresses ? () -> coordinator : () -> TestOverride.or(coordinator),
                        commitTimeout, undoWait, codec, 0);
            } catch (IOException | GeneralSecurityException error) {
                throw new IllegalArgumentException(error.getMessage(), error);
            }
        }
    }
}
